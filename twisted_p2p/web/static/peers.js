/** The Peers tab, which lists the same data as the graph, and the details card of the selected peer. */

import { now } from "./api.js";
import { explain, describeState } from "./reasons.js";
import { button, line, make, formatLatency, formatInteger } from "./words.js";

const MAX_ROWS = 200;
const STATE_ORDER = { gone: 0, look: 1, hidden: 2, here: 2, left: 3, expelled: 3 };

/** Return a peer's metadata as "key=value" texts, without the nickname. */
const metadataOf = peer =>
  Object.entries(peer.about)
    .filter(([key]) => key !== "nick")
    .map(([key, value]) => line(`${key}=${value}`, Infinity));

const searchText = peer => [peer.fullNick, peer.id, peer.address, ...metadataOf(peer)].join("\n");

/** Return a peer's address as an element that wraps only if it is very long, and never inside the port. */
function addressOf({ address }) {
  const [host, port = ""] = address.split(/(?=:\d+$)/);
  return make("span", "address", host, make("span", "port", port));
}

export class PeerList {
  constructor(box, card, network, select, address, addressPost) {
    Object.assign(this, { box, card, network, select, address, addressPost });
    this.search = make("input");
    this.search.type = "search";
    this.search.placeholder = "Search by name, id, address or metadata";
    this.search.setAttribute("aria-label", this.search.placeholder);
    this.search.addEventListener("input", () => this.show());
    this.body = make("tbody");
    const columns = ["name", "address", "metadata", "state", "round trip"];
    const head = make("tr", "", ...columns.map(text => make("th", "", text)));
    for (const cell of head.children) cell.scope = "col";
    box.append(this.search, make("table", "", make("thead", "", head), this.body));
    addEventListener("keydown", ({ key }) => key === "Escape" && !card.hidden && this.#closeCard());
  }

  /** Close the card. If it has the focus, that goes to the peer's row. */
  #closeCard() {
    const row = this.card.contains(document.activeElement) ? this.#nameButton(this.card.dataset.id) : null;
    this.select(null);
    row?.focus();
  }

  #nameButton(id) {
    return this.body.querySelector(`[data-peer="${CSS.escape(id)}"]`);
  }

  /** Update the list, if it is visible. */
  show() {
    if (this.box.hidden) return;
    const word = this.search.value.trim().normalize().toLowerCase();
    const found = [...this.network.peers.values()]
      .filter(peer => searchText(peer).normalize().toLowerCase().includes(word))
      .sort((a, b) => STATE_ORDER[a.state] - STATE_ORDER[b.state] || a.hops - b.hops || a.name.localeCompare(b.name));
    const focused = document.activeElement?.dataset?.peer;
    const rows = found.slice(0, MAX_ROWS).map(peer => this.#row(peer));
    const omitted = found.length - MAX_ROWS;
    if (omitted > 0) rows.push(make("tr", "", make("td", "", `and ${formatInteger(omitted)} more`)));
    if (!found.length) rows.push(make("tr", "", make("td", "", "No matching peers.")));
    this.body.replaceChildren(...rows);
    if (focused) this.#nameButton(focused)?.focus();
  }

  #row(peer) {
    const name = button(peer.fullName, () => this.select(peer), "theirs");
    name.dataset.peer = peer.id;
    const rtt =
      peer === this.network.me ? "this peer" : peer.trip == null || !peer.isOnline ? "" : formatLatency(peer.trip);
    const metadata = metadataOf(peer).map(text => make("span", "tag theirs", text));
    const cells = [[name], [addressOf(peer)], metadata, [describeState(peer, now())], [rtt]];
    return make("tr", "", ...cells.map(content => make("td", "", ...content)));
  }

  /** Show the details card for `peer`, or hide it if `peer` is null. */
  describe(peer) {
    this.card.hidden = !peer;
    if (!peer) return;
    this.card.dataset.id = peer.id;
    const list = make("dl");
    const add = (name, value) => list.append(make("dt", "", name), make("dd", "", value));
    add("id", peer.id.slice(0, 16));
    add("address", addressOf(peer));
    add("state", peer === this.network.me ? "this peer" : describeState(peer, now()));
    if (peer.isOnline && peer.hops > 0) {
      const hops = `${peer.hops} hop${peer.hops > 1 ? "s" : ""}`;
      add("round trip", peer.trip == null ? hops : `${formatLatency(peer.trip)}, ${hops}`);
    }
    if (peer.links.length) add("neighbours", formatInteger(peer.links.length));
    if (metadataOf(peer).length) add("metadata", metadataOf(peer).join(", "));
    const close = button("×", () => this.#closeCard(), "close");
    close.setAttribute("aria-label", "Close");
    const why = explain(peer);
    const content = [make("h2", "theirs", peer.fullName), close, list, ...(why ? [make("p", "", why)] : [])];
    const isOther = peer !== this.network.me && peer.isOnline;
    if (isOther) content.push(button("Send a direct message", () => this.address(peer)));
    const mayReturn = !peer.isOnline && peer.state !== "expelled";
    if (mayReturn) content.push(button("Send a private post to this id", () => this.addressPost(peer.id)));
    // Preserve the keyboard focus.
    const focused = [...this.card.children].indexOf(document.activeElement);
    this.card.replaceChildren(...content);
    this.card.children[focused]?.focus();
  }
}
