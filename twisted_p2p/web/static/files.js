/** The Files tab: fetches with their progress and piece maps, the rates per peer, and the shared files and folders. */

import { get } from "./api.js";
import { formatInteger, formatSize, line, make, plural } from "./words.js";

const MAX_PEERS = 20;
const IDLE_RATE = 100; // bytes per second; the peer's moving average never quite reaches 0

const formatRate = rate => (rate < IDLE_RATE ? "–" : `${formatSize(rate)}/s`);
const nameOf = ({ kind, name, id }) => make("b", "theirs", (line(name, 120) || id) + (kind === "folder" ? "/" : ""));
const errorOf = ({ error }) => (error ? [make("p", "theirs error", line(error, 500))] : []);

function stateOf({ state, done, size, peers }) {
  if (state === "done") return size ? `done, ${formatSize(size)}` : "done";
  if (size === undefined) return state === "running" ? "waiting for a source" : state;
  const amount = `${formatSize(done)} of ${formatSize(size)}`;
  if (state !== "running") return `${state} at ${amount}`;
  return `${size ? Math.floor((100 * done) / size) : 100} % · ${amount} · ${plural(peers, "peer")}`;
}

/** Draw the piece map, or a plain bar if there is none. Each cell's opacity is the stored share of its pieces. */
function barOf({ state, map, done, size }) {
  if (state === "done" || !size) return [];
  const cells = (map.length ? map : [100]).map(percent => {
    const cell = make("i");
    cell.style.opacity = percent / 100;
    if (!map.length) cell.style.flex = `0 0 ${(100 * done) / size}%`;
    return cell;
  });
  const bar = make("div", `pieces ${state}`, ...cells);
  bar.role = "progressbar";
  bar.ariaLabel = map.length ? "Stored pieces" : "Progress";
  bar.ariaValueNow = Math.floor((100 * done) / size);
  return [bar];
}

const fetchRow = each => make("li", "", nameOf(each), make("small", "", stateOf(each)), ...barOf(each), ...errorOf(each));

function sharedRow(each) {
  const size = (each.kind === "folder" ? `${plural(each.files, "file")}, ` : "") + formatSize(each.size);
  return make("li", "", nameOf(each), make("small", "", size), ...errorOf(each));
}

/** Show one element for each item. An unchanged item keeps its element, so that its text can be selected. */
function showList(list, items, build) {
  items.forEach((item, index) => {
    const source = JSON.stringify(item);
    const old = list.children[index];
    if (old?.source === source) return;
    const element = Object.assign(build(item), { source });
    if (old) old.replaceWith(element);
    else list.append(element);
  });
  while (list.children.length > items.length) list.lastChild.remove();
}

export class FilePanel {
  #latest = 0; // the number of the latest request

  constructor(box, network) {
    this.box = box;
    this.network = network;
    this.search = box.querySelector("input");
  }

  /** Reload the tab if it is visible. */
  async poll(signal) {
    if (this.box.hidden) return;
    const number = ++this.#latest;
    const found = await get(`transfers?search=${encodeURIComponent(this.search.value.trim())}`, signal);
    if (number === this.#latest) this.show(found);
  }

  show({ upload_limit: limit, running, fetches, peers, matches, shared }) {
    const find = selector => this.box.querySelector(selector);
    const total = field => formatRate(peers.reduce((sum, peer) => sum + peer[field], 0));
    const limitText = limit ? `limit ${formatRate(limit)}` : "no limit";
    find("#totals").textContent = `Down ${total("down")} · Up ${total("up")} (${limitText})`;

    find("#fetches").hidden = !fetches.length;
    find("#fetches small").textContent = running ? `${formatInteger(running)} running` : "";
    showList(find("#fetches ul"), fetches, fetchRow);

    const speed = ({ up, down }) => (up + down < IDLE_RATE ? 0 : up + down);
    const busiest = peers.sort((a, b) => speed(b) - speed(a) || b.sent + b.received - a.sent - a.received);
    const rows = busiest.slice(0, MAX_PEERS).map(({ peer, down, up, received, sent }) => {
      const name = this.network.peers.get(peer)?.name ?? peer.slice(0, 8);
      return [name, formatRate(down), formatRate(up), formatSize(received), formatSize(sent)];
    });
    find("#rates").hidden = !rows.length;
    find("#rates small").textContent = peers.length > MAX_PEERS ? `the busiest ${MAX_PEERS} of ${peers.length}` : "";
    showList(find("#rates tbody"), rows, cells => make("tr", "", ...cells.map(text => make("td", "theirs", text))));

    const count = (matches > shared.length ? `${shared.length} of ` : "") + formatInteger(matches);
    const empty = this.search.value ? "no matches" : "nothing yet; run p2p share FILE";
    find("#offers small").textContent = matches ? count : empty;
    this.search.hidden = !matches && !this.search.value && document.activeElement !== this.search;
    showList(find("#offers ul"), shared, sharedRow);
  }
}
