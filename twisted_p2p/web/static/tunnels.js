/** The Tunnels tab: lists the served and forwarded tunnels, and their open connections. */

import { formatInteger, formatSize, line, make } from "./words.js";

const COLUMNS = ["tunnel", "peer", "path", "open", "received", "sent"];

function row({ name, served, peer, member, ports = [], path, connections, received, sent }) {
  // Any peer can choose a nickname, so only the member list or the id tells who uses a tunnel.
  const who = peer && `${served ? "from" : "to"} ${member ? line(member, Infinity) : peer.slice(0, 8)}`;
  const tunnel = name + ports.map(port => ` :${port}`).join("");
  const figures = [path || "idle", formatInteger(connections), ...[received, sent].map(formatSize)];
  const names = [tunnel, who || "served"].map(text => make("td", "theirs", text));
  const element = make("tr", "", ...names, ...figures.map(text => make("td", "", text)));
  COLUMNS.forEach((label, index) => (element.children[index].dataset.label = label)); // for narrow screens
  element.title = peer;
  return element;
}

export class TunnelPanel {
  constructor(box, tab) {
    this.tab = tab;
    this.body = make("tbody");
    const head = make("tr", "", ...COLUMNS.map(text => make("th", "", text)));
    for (const cell of head.children) cell.scope = "col";
    box.append(make("table", "", make("thead", "", head), this.body));
  }

  /** Take the `tunnels` field of the status. The tab appears with the first tunnel, and stays. */
  update(tunnels = []) {
    if (tunnels.length) this.tab.hidden = false;
    this.body.replaceChildren(...tunnels.map(row));
  }
}
