/** The list of the Messages tab. */

import { now } from "./api.js";
import { describeRecipient } from "./composer.js";
import { History } from "./history.js";
import { MAX_NAME_LENGTH } from "./network.js";
import { previewValue, showValue } from "./values.js";
import { button, clock, line, make, plain, shorten, showInOrder, formatInteger } from "./words.js";

/** The number of recent broadcasts with which the page, or a new filter, starts. */
export const LOADED = 100;
const RENDER_INTERVAL = 250; // minimum ms between renders
const REST_FACTOR = 4; // after a slow render, the next one waits this many times as long
const MAX_ANIMATED_AGE = 10; // s; older messages are not animated
const MIN_NAME_WIDTH = 8; // characters
const MAX_PREVIEW = 22; // characters beside a sender in the graph
const END_MARGIN = 40; // px from the end within which the list counts as scrolled to the end

/** Convert an event, whose `message` is source text, to an entry of the history. */
function entryOf({ event, id, cursor, peer, nick = "", topic = "", time, at, replayed, message, binary }) {
  const isLive = !replayed && at - time < MAX_ANIMATED_AGE;
  return { kind: event, id, cursor, peer, nick, topic, time, isLive, source: message, isBinary: binary === true };
}

/** Return what an event reports about missing messages, or nothing. */
function noticeOf({ event, text, error }) {
  if (event === "gap") return "Some messages are missing here, because the peer does not have them.";
  if (event === "skipped") return "The page has skipped a backlog of messages here. Filter by topic to load some.";
  return { forgotten: text, error }[event];
}

export class MessagePanel {
  #history = new History(topic => this.filter.acceptsTopic(topic));
  #rows = new Map(); // the element of each displayed entry
  #pausedBy = ""; // "scroll" ends at the end of the list; "click" ends only on request
  #missed = 0; // messages since the pause began
  #scrollTop = 0;
  #timer;
  #nextRenderAt = 0;

  constructor(panel, network, graph, filter, composer, receipts) {
    const [box, lines, empty, pause] = ["#scroller", "#lines", "#empty", "#pause"].map(id => panel.querySelector(id));
    Object.assign(this, { box, lines, empty, pause, network, graph, filter, composer, receipts });
    this.omitted = panel.querySelector("#omitted");
    box.addEventListener("scroll", () => this.#onScroll());
    new ResizeObserver(() => this.#follow()).observe(box);
    pause.addEventListener("click", () => this.#setPause(this.#pausedBy ? "" : "click"));
    // New messages would push an expanded value out of view.
    lines.addEventListener("click", ({ target }) => {
      if (target.closest("details:not([open])")) this.#setPause("click");
    });
    composer.onEntry = (old, entry) => this.#onSent(old, entry);
    receipts.onChange = id => {
      for (const [entry, row] of this.#rows) if (entry.id === id) this.#showReceipt(entry, row);
      graph.requestFrame();
    };
  }

  /** Add the messages among events from the API, and a note wherever some are missing. */
  add(events) {
    let entries = [];
    for (const event of events) {
      if (event.event === "message" || event.event === "direct") entries.push(this.#entryOf(event));
      if (!noticeOf(event)) continue;
      this.#addEntries(entries);
      entries = [];
      if (event.event === "forgotten") this.#history.beginLog();
      this.note(plain(noticeOf(event)));
    }
    this.#addEntries(entries);
  }

  #entryOf(event) {
    const entry = entryOf(event);
    if (event.event === "direct") entry.to = { name: "you" };
    // A peer receives only the posts to itself, and its own ones.
    else if (event.to === this.network.me.id) entry.to = { name: "you", isPost: true };
    else if (event.to) entry.to = this.composer.postRecipient(event.to);
    return entry;
  }

  /** Add a note, unless it repeats the last entry. */
  note(source) {
    if (this.#history.entries.at(-1)?.source !== source) this.#addEntries([{ kind: "note", time: now(), source }]);
  }

  /** Bursts are rendered in batches. */
  #addEntries(entries) {
    if (!entries.length) return;
    const fresh = this.#history.add(entries);
    for (const { topic } of fresh) this.filter.suggest(topic);
    if (this.#pausedBy) this.#missed += fresh.filter(entry => this.filter.accepts(entry)).length;
    this.#timer ??= setTimeout(() => this.#render(), this.#nextRenderAt - performance.now());
    // Wait for any pending send, because its receipt is registered only once the peer responds.
    this.composer.sending.then(() => fresh.forEach(entry => this.#animate(entry)));
  }

  /** Apply a changed filter. After a new pattern, the peer sends the latest broadcasts that match it. */
  refilter(isNewPattern) {
    if (isNewPattern) this.#history.expectOlder();
    this.#setPause("");
  }

  #onSent(old, entry) {
    this.#history.replace(old, entry);
    if (!this.filter.accepts(entry)) this.note("Sent, but the filter hides the message.");
    // An outcome can take seconds, so the user may have begun to read something else.
    if (!old) this.#setPause("");
    else if (!this.#pausedBy) this.#render();
    else if (this.#rows.has(old)) {
      const row = this.#row(entry);
      this.#rows.get(old).replaceWith(row);
      this.#rows.set(entry, row).delete(old);
    }
  }

  #animate(entry) {
    const origin = this.network.peers.get(entry.peer);
    if (entry.to || !(entry.id && entry.isLive && origin?.isOnline)) return; // a wave depicts a broadcast
    const preview = () => line(entry.topic, MAX_PREVIEW) || previewValue(entry, MAX_PREVIEW);
    this.graph.waves.begin(origin, preview, this.receipts.confirmedBy(entry.id));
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
    const shown = this.#history.entries.filter(entry => this.filter.accepts(entry));
    this.#rows = new Map(shown.map(entry => [entry, this.#rows.get(entry) ?? this.#row(entry)]));
    showInOrder(this.lines, [...this.#rows.values()]);
    const isFullLoad = this.filter.pattern && shown.length >= LOADED;
    this.omitted.hidden = !this.#history.hasDiscarded && !isFullLoad;
    const names = [...this.lines.querySelectorAll(".row > b")].map(({ textContent }) => textContent.length);
    this.lines.style.setProperty("--longest-name", Math.max(MIN_NAME_WIDTH, ...names));
    this.empty.hidden = shown.length > 0;
    this.empty.textContent = this.filter.isActive ? "No matching messages." : "No messages yet.";
    this.#follow();
  }

  #noteRow(entry) {
    const dismiss = button("×", () => {
      this.#history.remove(entry);
      row.remove();
      this.box.focus({ preventScroll: true });
    });
    dismiss.ariaLabel = "Dismiss";
    const row = make("div", "note", make("time", "", clock(entry.time)), make("span", "", entry.source), dismiss);
    return row;
  }

  #row(entry) {
    if (entry.kind === "note") return this.#noteRow(entry);
    const peer = this.network.peers.get(entry.peer);
    // A new peer's first message can arrive before the list of peers has its nickname.
    const nick = line(entry.nick ?? "", Infinity);
    const name = peer?.nick ? peer.name : shorten(nick, MAX_NAME_LENGTH) || entry.peer.slice(0, 8);
    const sender = make("b", "theirs", peer === this.network.me ? "you" : name);
    sender.title = `${nick} ${entry.peer.slice(0, 16)}`.trim();
    const body = make("div", "body");
    if (entry.to) body.append(make("span", "direct theirs", describeRecipient(entry.to)));
    if (entry.topic) {
      const topic = body.appendChild(button(plain(entry.topic), () => this.filter.select(entry.topic), "topic theirs"));
      topic.title = "Show only this topic";
    }
    body.append(showValue(entry, entry.topic));
    const row = make("div", "row", make("time", "", clock(entry.time)), sender, body, make("small", "receipt"));
    this.#showReceipt(entry, row);
    return row;
  }

  #showReceipt({ id, state, isBad }, row) {
    row.lastChild.textContent = state ?? this.receipts.describe(id);
    row.lastChild.classList.toggle("bad", Boolean(isBad));
    if (row.isConnected) this.#follow();
  }
}
