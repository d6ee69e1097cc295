/** The Tunnels tab: lists the served and forwarded tunnels, and their open connections. */

import { StatusTable } from "./table.js";
import { formatInteger, formatSize, line } from "./words.js";

const COLUMNS = ["tunnel", "peer", "path", "open", "received", "sent"];

function describe({ name, served, peer, member, ports = [], path, connections, received, sent }) {
  // Any peer can choose a nickname, so only the member list or the id tells who uses a tunnel.
  const who = peer && `${served ? "from" : "to"} ${member ? line(member, Infinity) : peer.slice(0, 8)}`;
  const tunnel = name + ports.map(port => ` :${port}`).join("");
  const figures = [path || "idle", formatInteger(connections), ...[received, sent].map(formatSize)];
  return { names: [tunnel, who || "served"], figures, title: peer };
}

export const makeTunnelPanel = (box, tab) => new StatusTable(box, tab, COLUMNS, describe);
