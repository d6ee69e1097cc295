/** The topic filter and the search field of the Messages tab. */

import { searchTexts } from "./values.js";
import { make } from "./words.js";

const TYPING_PAUSE = 300; // ms without a keystroke until a field takes effect
const MAX_SUGGESTIONS = 100;

const escaped = text => text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");

/** Return whether a topic matches a pattern, in which `*` is one token and a final `>` is one or more. */
export function matchesPattern(pattern, topic) {
  if (pattern === ">") return true; // includes messages without a topic, as it does in the peer
  const parts = pattern.normalize().split(".");
  const expression = parts.map(part => (part === "*" ? "[^.]+" : part === ">" ? ".+" : escaped(part))).join("\\.");
  return new RegExp(`^${expression}$`).test(topic.normalize());
}

export class MessageFilter {
  pattern = "";
  /** Called after each change, with whether the pattern has changed. */
  onChange = () => {};
  #isLiteral = true; // whether `pattern` is one topic, which may contain * and >
  #clicked = "";
  #search = null;
  #found = new WeakMap(); // whether the search matches the value of each entry
  #topics = new Set();
  #timer;

  constructor(form, network) {
    Object.assign(this, { network, fields: form.elements, suggestions: form.querySelector("datalist") });
    this.error = form.querySelector("[role=alert]");
    form.addEventListener("input", () => {
      clearTimeout(this.#timer);
      this.#timer = setTimeout(() => this.#apply(), TYPING_PAUSE);
    });
  }

  get isActive() {
    return Boolean(this.pattern || this.#search);
  }

  /** The query parameter with which the peer applies the pattern. A topic need not be a valid pattern. */
  get query() {
    return this.pattern && `&${this.#isLiteral ? "topic" : "pattern"}=${encodeURIComponent(this.pattern)}`;
  }

  /** Show only the messages of one topic. */
  select(topic) {
    this.fields.pattern.value = this.#clicked = topic;
    this.#apply();
  }

  /** Show why the peer has refused the pattern, or remove the explanation if `text` is empty. */
  showError(text) {
    this.error.textContent = text;
    this.fields.pattern.setAttribute("aria-invalid", Boolean(text));
  }

  /** Offer a topic for completion. */
  suggest(topic) {
    if (!topic || this.#topics.has(topic) || this.#topics.size >= MAX_SUGGESTIONS) return;
    this.#topics.add(topic);
    this.suggestions.append(Object.assign(make("option"), { value: topic }));
  }

  #apply() {
    const [typed, words] = [this.fields.pattern.value, this.fields.search.value.trim()];
    if (typed !== this.#clicked) this.#clicked = "";
    const pattern = this.#clicked || typed.trim();
    const before = this.query;
    const hasWildcard = pattern.split(".").some(part => part === "*" || part === ">");
    this.#isLiteral = Boolean(this.#clicked) || !/[*>]/.test(pattern) || (!hasWildcard && this.#topics.has(pattern));
    this.pattern = pattern;
    const isNewPattern = this.query !== before;
    this.#found = new WeakMap();
    // A regular expression ignores case without copying each value.
    this.#search = words ? new RegExp(escaped(words), "i") : null;
    if (isNewPattern) this.showError("");
    this.onChange(isNewPattern);
  }

  acceptsTopic(topic) {
    if (!this.pattern) return true;
    return this.#isLiteral ? topic.normalize() === this.pattern.normalize() : matchesPattern(this.pattern, topic);
  }

  /** Return whether an entry of the history is to be shown. A send stays visible until it has succeeded. */
  accepts(entry) {
    const { kind, topic, peer, nick = "", isPending, isBad } = entry;
    if (kind === "note" || isPending || isBad) return true;
    if (!this.acceptsTopic(topic)) return false;
    if (!this.#search) return true;
    const matches = text => this.#search.test(text);
    if (!this.#found.has(entry)) this.#found.set(entry, searchTexts(entry).some(matches));
    const name = this.network.peers.get(peer)?.fullName ?? peer.slice(0, 8);
    return this.#found.get(entry) || [topic, nick, name, entry.to?.fullName ?? ""].some(matches);
  }
}
