/** The list of the Messages tab. */

import { History } from "./history.js";
import { MAX_NAME_LENGTH } from "./network.js";
import { previewValue, showValue } from "./values.js";
import { button, clock, line, make, plain, shorten, formatInteger } from "./words.js";

const RENDER_INTERVAL = 250; // minimum ms between renders
const REST_FACTOR = 4; // after a slow render, the next one waits this many times as long
const MAX_ANIMATED_AGE = 10; // s; older messages are not animated
const MIN_NAME_WIDTH = 8; // characters
const MAX_PREVIEW = 22; // characters beside a sender in the graph
const END_MARGIN = 40; // px from the end within which the list counts as scrolled to the end

/** Convert an event, whose `message` is source text, to an entry of the history. */
function entryOf({ event, id, peer, nick = "", topic = "", time, at, replayed, message, binary }) {
  const isLive = !replayed && at - time < MAX_ANIMATED_AGE;
  return { kind: event, id, peer, nick, topic, time, isLive, source: message, isBinary: binary === true };
}

export class MessagePanel {
  #history = new History();
  #rows = new Map(); // the element of each displayed entry
  #pausedBy = ""; // "scroll" ends at the end of the list; "click" ends only on request
  #missed = 0; // messages since the pause began
  #scrollTop = 0;
  #timer;
  #nextRenderAt = 0;

  constructor(panel, network, graph, filter, composer) {
    const [box, lines, empty, pause] = ["#scroller", "#lines", "#empty", "#pause"].map(id => panel.querySelector(id));
    Object.assign(this, { box, lines, empty, pause, network, graph, filter, composer });
    box.addEventListener("scroll", () => this.#onScroll());
    new ResizeObserver(() => this.#follow()).observe(box);
    pause.addEventListener("click", () => this.#setPause(this.#pausedBy ? "" : "click"));
    // New messages would push an expanded value out of view.
    lines.addEventListener("click", ({ target }) => {
      if (target.closest("details:not([open])")) this.#setPause("click");
    });
    composer.onResult = entry => this.#onSent(entry);
    composer.onReceipt = id => {
      for (const [entry, row] of this.#rows) if (entry.id === id) this.#showReceipt(entry, row);
      graph.requestFrame();
    };
  }

  /** Add message events from the API. Bursts are rendered in batches. */
  add(events) {
    if (!events.length) return;
    const fresh = this.#history.add(events.map(entryOf));
    for (const { topic } of fresh) this.filter.suggest(topic);
    if (this.#pausedBy) this.#missed += fresh.filter(entry => this.filter.accepts(entry)).length;
    this.#timer ??= setTimeout(() => this.#render(), this.#nextRenderAt - performance.now());
    // Wait for any pending send, because its receipt is registered only once the peer responds.
    this.composer.sending.then(() => fresh.forEach(entry => this.#animate(entry)));
  }

  /** Apply a changed filter. After a new pattern, the peer sends the latest broadcasts that match it. */
  refilter(isNewPattern) {
    if (isNewPattern) this.#history.forgetBroadcasts();
    this.#setPause("");
  }

  #onSent(entry) {
    if (entry.kind !== "message") this.#history.add([entry]); // a broadcast arrives as an event
    if (!this.filter.accepts(entry)) {
      this.#history.add([{ kind: "note", time: entry.time, source: "Sent, but the filter hides the message." }]);
    }
    this.#setPause("");
  }

  #animate(entry) {
    const origin = this.network.peers.get(entry.peer);
    if (!(entry.id && entry.isLive && origin?.isOnline)) return;
    const preview = () => line(entry.topic, MAX_PREVIEW) || previewValue(entry, MAX_PREVIEW);
    this.graph.waves.begin(origin, preview, this.composer.receipts.get(entry.id)?.confirmed);
    this.graph.requestFrame();
  }

  // --- following and pausing

  #follow() {
    if (!this.#pausedBy) this.box.scrollTop = this.box.scrollHeight;
    this.#scrollTop = this.box.scrollTop;
  }

  #onScroll() {
    const { scrollHeight, scrollTop, clientHeight } = this.box;
    if (!clientHeight) return; // another tab is open
    const isAtEnd = scrollHeight - scrollTop - clientHeight < END_MARGIN;
    if (!this.#pausedBy && !isAtEnd && scrollTop < this.#scrollTop) this.#setPause("scroll");
    else if (this.#pausedBy === "scroll" && isAtEnd) this.#setPause("");
  }

  #setPause(cause) {
    this.#pausedBy = cause;
    if (!cause) this.#missed = 0;
    this.#render();
  }

  // --- rendering

  #render() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    const start = performance.now();
    const resume = this.#missed ? `${formatInteger(this.#missed)} new ↓` : "Resume";
    this.pause.textContent = this.#pausedBy ? resume : "Pause";
    this.pause.classList.toggle("paused", Boolean(this.#pausedBy));
    if (!this.#pausedBy) this.#updateRows();
    const end = performance.now();
    this.#nextRenderAt = end + Math.max(RENDER_INTERVAL, REST_FACTOR * (end - start));
  }

  #updateRows() {
    const shown = new Set(this.#history.entries.filter(entry => this.filter.accepts(entry)));
    for (const [entry, row] of this.#rows) {
      if (shown.has(entry)) continue;
      row.remove();
      this.#rows.delete(entry);
    }
    // Rows that remain are not touched, so that they keep the focus and any selected text.
    let next = this.lines.firstChild;
    for (const entry of shown) {
      if (this.#rows.has(entry)) next = this.#rows.get(entry).nextSibling;
      else this.#rows.set(entry, this.lines.insertBefore(this.#row(entry), next));
    }
    const names = [...this.lines.querySelectorAll(".row > b")].map(({ textContent }) => textContent.length);
    this.lines.style.setProperty("--longest-name", Math.max(MIN_NAME_WIDTH, ...names));
    this.empty.hidden = shown.size > 0;
    this.empty.textContent = this.filter.isActive ? "No matching messages." : "No messages yet.";
    this.#follow();
  }

  #row(entry) {
    if (entry.kind === "note") return make("div", "note", entry.source);
    const peer = this.network.peers.get(entry.peer);
    // A new peer's first message can arrive before the list of peers has its nickname.
    const nick = line(entry.nick ?? "", Infinity);
    const name = peer?.nick ? peer.name : shorten(nick, MAX_NAME_LENGTH) || entry.peer.slice(0, 8);
    const sender = make("b", "theirs", peer === this.network.me ? "you" : name);
    sender.title = `${nick} ${entry.peer.slice(0, 16)}`.trim();
    const body = make("div", "body");
    if (entry.kind !== "message") body.append(make("span", "direct theirs", `direct to ${entry.to?.name ?? "you"}`));
    if (entry.topic) {
      const topic = body.appendChild(button(plain(entry.topic), () => this.filter.select(entry.topic), "topic theirs"));
      topic.title = "Show only this topic";
    }
    body.append(showValue(entry, entry.topic));
    const row = make("div", "row", make("time", "", clock(entry.time)), sender, body, make("small", "receipt"));
    this.#showReceipt(entry, row);
    return row;
  }

  #showReceipt({ kind, id }, row) {
    row.lastChild.textContent = kind === "sent" ? "delivered" : this.composer.describeReceipt(id);
    if (row.isConnected) this.#follow();
  }
}
