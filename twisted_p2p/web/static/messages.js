/** The list of the Messages tab. */

import { now } from "./api.js";
import { describeRecipient } from "./composer.js";
import { LOADED } from "./feed.js";
import { History } from "./history.js";
import { previewValue, showValue } from "./values.js";
import { button, clock, line, make, plain, plural, setText, showInOrder, formatInteger } from "./words.js";

const RENDER_INTERVAL = 250; // minimum ms between renders
const REST_FACTOR = 4; // after a slow render, the next one waits this many times as long
const MAX_ANIMATED_AGE = 10; // s; older messages are not animated
const MIN_NAME_WIDTH = 8; // characters
const MAX_PREVIEW = 22; // characters beside a sender in the graph
const END_MARGIN = 40; // px from the end within which the list counts as scrolled to the end

/** Convert an event, whose `message` is source text, to an entry of the history. */
function entryOf({ event, id, cursor, peer, nick = "", topic = "", time, at, replayed, message, binary, ...feed }) {
  const isLive = !replayed && at - time < MAX_ANIMATED_AGE;
  const origin = { stream: feed.stream, links: new Map(feed.link && [[feed.link.query, feed.link.previous]]) };
  const value = { source: message, isBinary: binary === true };
  return { kind: event, id, cursor, peer, nick, topic, time, isLive, ...origin, ...value };
}

/** Return what an event reports about missing messages, or nothing. */
function noticeOf({ event, text, error }) {
  if (event === "gap") return "Some messages are missing here, because the peer does not have them.";
  return { forgotten: text, error }[event];
}

/** Describe a hole. `above` is the number of preceding rows that each follow a hole too. */
function describeHole(above) {
  const rows = above > 1 ? `each of the ${plural(above, "row")}` : "the row";
  const where = above ? `here and before ${rows} above` : "here";
  return `Messages may be missing ${where}. The page has not loaded or has discarded them; a topic filter loads some.`;
}

export class MessagePanel {
  #history = new History(topic => this.filter.acceptsTopic(topic));
  #rows = new Map(); // the element of each displayed entry
  #holeRows = new Map(); // the note before each displayed entry that follows a hole
  /**
   * Null, or {cause, history, missed}. The history is a copy, so that new messages displace no paused row. A pause with
   * the cause "scroll" ends at the end of the list, and one with "click" only on request.
   */
  #pause = null;
  #scrollTop = 0;
  #timer;
  #nextRenderAt = 0;

  constructor(panel, network, graph, filter, composer, receipts) {
    const [box, lines, empty, pause] = ["#scroller", "#lines", "#empty", "#pause"].map(id => panel.querySelector(id));
    Object.assign(this, { box, lines, empty, pause, network, graph, filter, composer, receipts });
    this.omitted = panel.querySelector("#omitted");
    box.addEventListener("scroll", () => this.#onScroll());
    new ResizeObserver(() => this.#follow()).observe(box);
    pause.addEventListener("click", () => this.#setPause(this.#pause ? "" : "click"));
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
    if (this.#pause) {
      // What a new pattern loads from before the pause belongs among the paused rows.
      const { history } = this.#pause;
      const { older = [], newer = [] } = Object.groupBy(fresh, entry => (history.isOlder(entry) ? "older" : "newer"));
      if (older.length) history.add(older);
      this.#pause.missed += newer.filter(entry => this.filter.accepts(entry)).length;
    }
    for (const entry of fresh) if (entry.cursor) this.composer.onStreamed(entry);
    this.#timer ??= setTimeout(() => this.#render(), this.#nextRenderAt - performance.now());
    // Wait for any pending send, because its receipt is registered only once the peer responds.
    this.composer.sending.then(() => fresh.forEach(entry => this.#animate(entry)));
  }

  /** Apply a changed filter. After a new pattern, the peer sends the latest broadcasts that match it. */
  refilter(isNewPattern) {
    if (isNewPattern) for (const history of this.#histories) history.expectOlder();
    if (this.#pause) {
      const paused = new Set(this.#pause.history.entries);
      this.#pause.missed = this.#history.entries.filter(each => !paused.has(each) && this.filter.accepts(each)).length;
    }
    this.#setPause(this.#pause ? "click" : ""); // a shorter list would count as scrolled to the end
  }

  #onSent(old, entry) {
    for (const history of this.#histories) history.replace(old, entry);
    if (!this.filter.accepts(entry)) this.note("Sent, but the filter hides the message.");
    // An outcome can take seconds, so the user may have begun to read something else.
    if (old) this.#render();
    else this.#setPause("");
  }

  #animate(entry) {
    const origin = this.network.peers.get(entry.peer);
    if (entry.to || !(entry.id && entry.isLive && origin?.isOnline)) return; // a wave depicts a broadcast
    const preview = () => line(entry.topic, MAX_PREVIEW) || previewValue(entry, MAX_PREVIEW);
    this.graph.waves.begin(origin, preview, this.receipts.confirmedBy(entry.id));
    this.graph.requestFrame();
  }

  // --- following and pausing

  /** The history, and its copy during a pause. The last one is displayed. */
  get #histories() {
    return this.#pause ? [this.#history, this.#pause.history] : [this.#history];
  }

  #follow() {
    if (!this.#pause) this.box.scrollTop = this.box.scrollHeight;
    this.#scrollTop = this.box.scrollTop;
  }

  #onScroll() {
    const { scrollHeight, scrollTop, clientHeight } = this.box;
    if (!clientHeight) return; // another tab is open
    const isAtEnd = scrollHeight - scrollTop - clientHeight < END_MARGIN;
    if (!this.#pause && !isAtEnd && scrollTop < this.#scrollTop) this.#setPause("scroll");
    else if (this.#pause?.cause === "scroll" && isAtEnd) this.#setPause("");
  }

  #setPause(cause) {
    this.#pause = cause ? { ...(this.#pause ?? { history: this.#history.copy(), missed: 0 }), cause } : null;
    this.#render();
  }

  // --- rendering

  #render() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    const start = performance.now();
    const resume = this.#pause?.missed ? `${formatInteger(this.#pause.missed)} new ↓` : "Resume";
    this.pause.textContent = this.#pause ? resume : "Pause";
    this.pause.classList.toggle("paused", Boolean(this.#pause));
    this.#updateRows(this.#histories.at(-1));
    const end = performance.now();
    this.#nextRenderAt = end + Math.max(RENDER_INTERVAL, REST_FACTOR * (end - start));
  }

  #updateRows(history) {
    const shown = history.entries.filter(entry => this.filter.accepts(entry));
    const holes = this.#placeHoles(history, new Set(shown));
    const hasEarlierHole = holes.delete(shown[0]);
    this.#updateHoleRows(shown, holes);
    this.#rows = new Map(shown.map(entry => [entry, this.#rows.get(entry) ?? this.#row(entry)]));
    showInOrder(this.lines, shown.flatMap(entry => [this.#holeRows.get(entry) ?? [], this.#rows.get(entry)].flat()));
    const isFullLoad = this.filter.pattern && shown.length >= LOADED;
    this.omitted.hidden = !history.hasDiscarded && !isFullLoad && !hasEarlierHole;
    const names = [...this.lines.querySelectorAll(".row > b")].map(({ textContent }) => textContent.length);
    this.lines.style.setProperty("--longest-name", Math.max(MIN_NAME_WIDTH, ...names));
    this.empty.hidden = shown.length > 0;
    this.empty.textContent = this.filter.isActive ? "No matching messages." : "No messages yet.";
    this.#follow();
  }

  /** Return the shown entries that follow a hole. The search may hide the entry that follows it directly. */
  #placeHoles(history, shown) {
    const [holes, placed] = [history.findHoles(this.filter.query), new Set()];
    let isOpen = false;
    for (const entry of history.entries) {
      isOpen ||= holes.has(entry);
      if (!isOpen || !shown.has(entry)) continue;
      placed.add(entry);
      isOpen = false;
    }
    return placed;
  }

  /** Consecutive rows that each follow a hole share one note, which precedes the last of them. */
  #updateHoleRows(shown, holes) {
    const rows = new Map();
    let above = 0;
    shown.forEach((entry, index) => {
      if (!holes.has(entry)) return;
      if (holes.has(shown[index + 1])) return void above++;
      const row = this.#holeRows.get(entry) ?? make("div", "note hole");
      setText(row, describeHole(above));
      rows.set(entry, row);
      above = 0;
    });
    this.#holeRows = rows;
  }

  #noteRow(entry) {
    const dismiss = button("×", () => {
      for (const history of this.#histories) history.remove(entry);
      row.remove();
      this.box.focus({ preventScroll: true });
    });
    dismiss.ariaLabel = "Dismiss";
    const row = make("div", "note", make("time", "", clock(entry.time)), make("span", "", entry.source), dismiss);
    return row;
  }

  #row(entry) {
    if (entry.kind === "note") return this.#noteRow(entry);
    const nick = line(entry.nick ?? "", Infinity);
    const isOwn = entry.peer === this.network.me.id;
    const sender = isOwn ? make("b", "own", "you") : make("b", "theirs", this.network.nameOf(entry.peer, nick));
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
