/** The messages, and the line to type one. */

import { events, now, post, Refused } from "./api.js";
import { clock, line, make, plain, said, whole } from "./words.js";

const LINES = 300;
const SEEN = 1000; // messages of which it is known that they are shown
const WATCHED = 2; // messages whose receipts are followed at a time: a browser opens six connections only
const BEAT = 250; // ms between two looks at what has come, where it comes all the time
const NEWS = 10; // s: what is older is not shown on its way

export class Talk {
  #receipts = new Map(); // by the ids of our own messages
  #marks = new Map(); // where those receipts are shown
  #watches = [];
  #saying = Promise.resolve();
  #isAtEnd = true;
  #seen = new Set();
  #waiting = [];
  #showing;
  #shown = 0;

  constructor(box, lines, form, network, picture) {
    Object.assign(this, { box, lines, form, network, picture, input: form.querySelector("input") });
    // Whoever reads the end goes on doing so, whatever comes, and whatever size the box gets.
    box.addEventListener("scroll", () => {
      this.#isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 40;
    });
    new ResizeObserver(() => this.#follow()).observe(box);
    this.chip = form.querySelector("button");
    form.addEventListener("submit", event => {
      event.preventDefault();
      this.#saying = this.#say(this.input.value);
    });
  }

  #follow() {
    if (this.#isAtEnd) this.box.scrollTop = this.box.scrollHeight;
  }

  // --- what is said

  /** Messages have come, as the events of the API. Where there are many, they are shown some at a time. */
  add(told) {
    // Whoever comes again gets the last ones once more.
    const messages = told.filter(({ id }) => !this.#seen.has(id));
    if (!messages.length) return;
    const ids = messages.map(({ id }) => id).filter(Boolean); // what is for this peer alone has none, and comes once
    this.#seen = new Set([...this.#seen, ...ids].slice(-SEEN));
    this.#waiting = [...this.#waiting, ...messages].slice(-LINES);
    this.#showing ??= setTimeout(() => this.#show(), performance.now() - this.#shown < BEAT ? BEAT : 0);
    const news = messages.filter(({ id, replayed, at, time }) => id && !replayed && at - time < NEWS);
    // Of what is typed here the receipt is known once the peer has answered.
    this.#saying.then(() => news.forEach(message => this.#spread(message)));
  }

  #show() {
    const lines = this.#waiting.map(message => this.#line(message));
    this.lines.append(...lines);
    while (this.lines.children.length > LINES) this.lines.firstChild.remove();
    this.#follow();
    [this.#waiting, this.#showing, this.#shown] = [[], undefined, performance.now()];
  }

  #spread(message) {
    const origin = this.network.peers.get(message.peer);
    if (!origin?.isHere) return;
    this.picture.waves.begin(origin, () => line(said(message.message), 34), this.#receipts.get(message.id)?.heard);
    this.picture.wake();
  }

  #line(message) {
    const isOwn = message.peer === this.network.me.id;
    const name = this.network.peers.get(message.peer)?.name ?? message.peer.slice(0, 8);
    const row = make("p", "", make("time", "", clock(message.time)), make("b", "theirs", isOwn ? "you" : name), " ");
    if (message.event === "direct") row.append(make("span", "topic", "to you alone "));
    if (message.topic) row.append(make("span", "topic theirs", `#${line(message.topic, 64)} `));
    row.append(make("span", "said theirs", said(message.message)));
    if (isOwn) {
      const mark = row.appendChild(make("small"));
      this.#marks.set(message.id, mark);
      if (this.#marks.size > LINES) this.#marks.delete(this.#marks.keys().next().value);
      this.#mark(message.id);
    }
    return row;
  }

  /** Something that happened to the page itself, or was said by somebody here. */
  #put(line) {
    this.lines.append(line);
    this.#isAtEnd = true;
    this.#follow();
    return line;
  }

  // --- what is typed here

  /** What is typed from now on is for this peer alone; null: for all. */
  address(peer) {
    this.to = peer;
    this.chip.hidden = !peer;
    this.chip.textContent = peer ? `to ${peer.name} alone ×` : "";
    this.input.focus();
  }

  async #say(text) {
    if (!text.trim()) return;
    this.input.value = "";
    const { to } = this;
    try {
      if (to) return await this.#sayTo(to, text);
      const { id } = await post("messages", { value: text });
      this.#receipts.set(id, { has: 0, of: 0, heard: new Set() });
      if (this.#receipts.size > LINES) this.#receipts.delete(this.#receipts.keys().next().value);
      this.#watch(id);
    } catch (error) {
      // If the recipient has changed meanwhile, the next Enter would send a private text to other peers.
      const isSameRecipient = this.to?.id === to?.id;
      if (isSameRecipient) this.input.value ||= text;
      const why = error instanceof Refused ? plain(error.message) : "the peer does not answer.";
      this.#put(make("p", "soft", `Not sent: ${why}${isSameRecipient ? "" : ` The text was: ${text}`}`));
    }
  }

  async #sayTo(peer, text) {
    await post("messages", { value: text, to: peer.id });
    const time = make("time", "", clock(now()));
    const to = make("span", "topic theirs", `to ${peer.name} alone `);
    const what = make("span", "said", said(text));
    this.#put(make("p", "", time, make("b", "", "you"), " ", to, what, make("small", "", "it has it")));
  }

  /** Follow who has a message, until everybody does. */
  async #watch(id) {
    const watch = new AbortController();
    this.#watches.push(watch);
    if (this.#watches.length > WATCHED) this.#watches.shift().abort();
    const receipt = this.#receipts.get(id);
    try {
      for await (const news of events(`receipts?id=${id}`, watch.signal)) {
        for (const { data } of news) {
          Object.assign(receipt, { has: data.has, of: data.of });
          for (const peer of data.new) receipt.heard.add(peer);
        }
        this.#mark(id);
        this.picture.wake();
      }
    } catch {
      // What is known so far stays; the next message has a receipt of its own.
    }
    this.#watches = this.#watches.filter(other => other !== watch);
  }

  #mark(id) {
    const [receipt, mark] = [this.#receipts.get(id), this.#marks.get(id)];
    if (!receipt || !mark) return;
    const { has, of } = receipt;
    if (!of) return;
    const all = of === 1 ? "the other one has it" : `all ${whole(of)} have it`;
    mark.textContent = has < of ? `${whole(has)} of ${whole(of)} have it` : all;
  }
}
