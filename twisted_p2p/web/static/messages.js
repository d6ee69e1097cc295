/** The Messages tab and the input field. */

import { events, now, post, ApiError } from "./api.js";
import { clock, line, make, plain, formatValue, formatInteger } from "./words.js";

const MAX_LINES = 300;
const MAX_SEEN = 1000; // message ids remembered to suppress duplicates
const MAX_WATCHED = 2; // concurrent receipt streams; a browser opens only six connections
const RENDER_INTERVAL = 250; // minimum ms between renders
const MAX_ANIMATED_AGE = 10; // s; older messages are not animated

/** Return the items to discard. Direct messages have their own limit, so that broadcasts cannot displace them. */
function excess(items, isDirect) {
  const kinds = [items.filter(isDirect), items.filter(item => !isDirect(item))];
  return new Set(kinds.flatMap(kind => kind.slice(0, -MAX_LINES)));
}

export class MessagePanel {
  #receipts = new Map(); // by the id of each message sent from this page
  #marks = new Map(); // the elements that show those receipts
  #watches = [];
  #sending = Promise.resolve();
  #isAtEnd = true;
  #seen = new Set();
  #waiting = [];
  #showing;
  #shown = 0;

  constructor(box, lines, form, network, graph) {
    Object.assign(this, { box, lines, form, network, graph, input: form.querySelector("input") });
    // Stay scrolled to the end when messages arrive or the box is resized.
    box.addEventListener("scroll", () => {
      this.#isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 40;
    });
    new ResizeObserver(() => this.#follow()).observe(box);
    this.chip = form.querySelector("button");
    form.addEventListener("submit", event => {
      event.preventDefault();
      this.#sending = this.#send(this.input.value);
    });
  }

  #follow() {
    if (this.#isAtEnd) this.box.scrollTop = this.box.scrollHeight;
  }

  // --- incoming messages

  /** Add message events from the API. Bursts are rendered in batches. */
  add(incoming) {
    // After a reconnect, the peer sends the latest messages again.
    const messages = incoming.filter(({ id }) => !this.#seen.has(id));
    if (!messages.length) return;
    const ids = messages.map(({ id }) => id).filter(Boolean); // direct messages have no id, and arrive once
    this.#seen = new Set([...this.#seen, ...ids].slice(-MAX_SEEN));
    const waiting = [...this.#waiting, ...messages];
    const skipped = excess(waiting, ({ event }) => event === "direct");
    this.#waiting = waiting.filter(message => !skipped.has(message));
    const delay = performance.now() - this.#shown < RENDER_INTERVAL ? RENDER_INTERVAL : 0;
    this.#showing ??= setTimeout(() => this.#show(), delay);
    const fresh = messages.filter(({ id, replayed, at, time }) => id && !replayed && at - time < MAX_ANIMATED_AGE);
    // Wait for any pending send, because its receipt is registered only once the peer responds.
    this.#sending.then(() => fresh.forEach(message => this.#animate(message)));
  }

  #show() {
    const lines = this.#waiting.map(message => this.#line(message));
    this.lines.append(...lines);
    for (const row of excess([...this.lines.children], ({ dataset }) => dataset.event === "direct")) row.remove();
    this.#follow();
    [this.#waiting, this.#showing, this.#shown] = [[], undefined, performance.now()];
  }

  #animate(message) {
    const origin = this.network.peers.get(message.peer);
    if (!origin?.isOnline) return;
    const preview = () => line(formatValue(message.message), 34);
    this.graph.waves.begin(origin, preview, this.#receipts.get(message.id)?.confirmed);
    this.graph.requestFrame();
  }

  #line(message) {
    const isOwn = message.peer === this.network.me.id;
    const name = this.network.peers.get(message.peer)?.name ?? message.peer.slice(0, 8);
    const row = make("p", "", make("time", "", clock(message.time)), make("b", "theirs", isOwn ? "you" : name), " ");
    row.dataset.event = message.event;
    if (message.event === "direct") row.append(make("span", "topic", "direct to you "));
    if (message.topic) row.append(make("span", "topic theirs", `#${line(message.topic, 64)} `));
    row.append(make("span", "said theirs", formatValue(message.message)));
    if (isOwn) {
      const mark = row.appendChild(make("small"));
      this.#marks.set(message.id, mark);
      if (this.#marks.size > MAX_LINES) this.#marks.delete(this.#marks.keys().next().value);
      this.#mark(message.id);
    }
    return row;
  }

  /** Append a locally generated line, such as an error or a sent direct message. */
  #put(line) {
    this.lines.append(line);
    this.#isAtEnd = true;
    this.#follow();
    return line;
  }

  // --- outgoing messages

  /** Address the following messages to `peer` only, or to all peers if it is null. */
  address(peer) {
    this.to = peer;
    this.chip.hidden = !peer;
    this.chip.textContent = peer ? `direct to ${peer.name} ×` : "";
    this.input.focus();
  }

  async #send(text) {
    if (!text.trim()) return;
    this.input.value = "";
    const { to } = this;
    try {
      if (to) return await this.#sendDirect(to, text);
      const { id } = await post("messages", { value: text });
      this.#receipts.set(id, { has: 0, of: 0, confirmed: new Set() });
      if (this.#receipts.size > MAX_LINES) this.#receipts.delete(this.#receipts.keys().next().value);
      this.#watch(id);
    } catch (error) {
      // If the recipient has changed meanwhile, the next Enter would send a private text to other peers.
      const isSameRecipient = this.to?.id === to?.id;
      if (isSameRecipient) this.input.value ||= text;
      const why = error instanceof ApiError ? plain(error.message) : "the peer is not responding.";
      this.#put(make("p", "soft", `Not sent: ${why}${isSameRecipient ? "" : ` The text was: ${text}`}`));
    }
  }

  async #sendDirect(peer, text) {
    await post("messages", { value: text, to: peer.id });
    const time = make("time", "", clock(now()));
    const to = make("span", "topic theirs", `direct to ${peer.name} `);
    const what = make("span", "said", formatValue(text));
    this.#put(make("p", "", time, make("b", "", "you"), " ", to, what, make("small", "", "delivered")));
  }

  /** Stream a message's receipts until every peer has it. */
  async #watch(id) {
    const watch = new AbortController();
    this.#watches.push(watch);
    if (this.#watches.length > MAX_WATCHED) this.#watches.shift().abort();
    const receipt = this.#receipts.get(id);
    try {
      for await (const fresh of events(`receipts?id=${id}`, watch.signal)) {
        for (const { data } of fresh) {
          Object.assign(receipt, { has: data.has, of: data.of });
          for (const peer of data.new) receipt.confirmed.add(peer);
        }
        this.#mark(id);
        this.graph.requestFrame();
      }
    } catch {
      // Keep the receipts so far; the next message gets its own stream.
    }
    this.#watches = this.#watches.filter(other => other !== watch);
  }

  #mark(id) {
    const [receipt, mark] = [this.#receipts.get(id), this.#marks.get(id)];
    if (!receipt || !mark) return;
    const { has, of } = receipt;
    if (!of) return;
    const all = of === 1 ? "delivered to 1 peer" : `delivered to all ${formatInteger(of)} peers`;
    mark.textContent = has < of ? `delivered to ${formatInteger(has)} of ${formatInteger(of)} peers` : all;
  }
}
