/** The Tunnels tab: lists the served and forwarded tunnels, with their open connections and their total traffic. */

import { StatusTable } from "./table.js";
import { formatInteger, formatSize, line } from "./words.js";

const COLUMNS = ["tunnel", "peer", "path", "open", "received", "sent"];

function describe({ name, served, peer, member, ports = [], path, unreachable, connections, ...bytes }) {
  // Any peer can choose a nickname, so only the member list or the id tells who uses a tunnel.
  const who = peer && `${served ? "from" : "to"} ${member ? line(member, Infinity) : peer.slice(0, 8)}`;
  const tunnel = name + ports.map(port => ` :${port}`).join("");
  const sizes = [bytes.total_received, bytes.total_sent].map(formatSize);
  const figures = [unreachable ? "unreachable" : path || "idle", formatInteger(connections), ...sizes];
  return { names: [tunnel, who || "served"], figures, title: peer };
}

export const makeTunnelPanel = (box, tab) => new StatusTable(box, tab, COLUMNS, describe);
