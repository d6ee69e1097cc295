/** The form that sends messages, and the delivery receipts of those messages. */

import { events, now, post, ApiError } from "./api.js";
import { plain, formatInteger } from "./words.js";

const MAX_RECEIPTS = 300;
const MAX_WATCHED = 2; // concurrent receipt streams; a browser opens only six connections

/** Return the JSON source of the value to send. JSON is passed on as typed, so that no number is rounded. */
function sourceOf(text, isJson) {
  if (!isJson) return JSON.stringify(text);
  JSON.parse(text);
  return text.trim();
}

function explain(error) {
  if (error instanceof SyntaxError) return `the text is not valid JSON (${error.message}).`;
  return error instanceof ApiError ? plain(error.message) : "the peer is not responding.";
}

export class Composer {
  to = null;
  /** By the id of each broadcast sent from this page. */
  receipts = new Map();
  /** Resolves when the peer has responded to the latest message. */
  sending = Promise.resolve();
  /** Called with the history entry of a sent message, or of a note about a failure. */
  onResult = () => {};
  /** Called with the id of a broadcast whose receipt has changed. */
  onReceipt = () => {};
  #watched = []; // the ids of the latest broadcasts whose receipts are incomplete, newest first
  #streams = new Map(); // the AbortController of each open stream, by id
  #maxStreams = MAX_WATCHED;

  constructor(form, network) {
    Object.assign(this, { network, fields: form.elements });
    form.addEventListener("submit", event => {
      event.preventDefault();
      this.sending = this.#send(this.fields.text.value);
    });
  }

  /** Address the following messages to `peer` only, or to all peers if it is null. */
  address(peer) {
    this.to = peer;
    this.fields.to.hidden = !peer;
    this.fields.to.textContent = peer ? `direct to ${peer.name} ×` : "";
    this.fields.text.focus();
  }

  /** Describe how far a broadcast from this page has spread, or return "" if that is unknown. */
  describeReceipt(id) {
    const { has, of } = this.receipts.get(id) ?? {};
    if (!of) return "";
    if (has < of) return `delivered to ${formatInteger(has)} of ${formatInteger(of)} peers`;
    return of === 1 ? "delivered to 1 peer" : `delivered to all ${formatInteger(of)} peers`;
  }

  async #send(text) {
    if (!text.trim()) return;
    const { to, fields } = this;
    const topic = fields.topic.value.trim();
    fields.text.value = "";
    try {
      const source = sourceOf(text, fields.json.checked);
      const others = JSON.stringify({ topic, to: to?.id });
      const { id } = await post("messages", `{"value":${source},${others.slice(1)}`);
      if (!to) this.#watch(id);
      this.onResult({ kind: to ? "sent" : "message", peer: this.network.me.id, to, topic, time: now(), source });
    } catch (error) {
      // If the recipient has changed meanwhile, the next Enter would send a private text to other peers.
      const isSameRecipient = this.to?.id === to?.id;
      if (isSameRecipient) fields.text.value ||= text;
      const source = `Not sent: ${explain(error)}${isSameRecipient ? "" : ` The text was: ${text}`}`;
      this.onResult({ kind: "note", time: now(), source });
    }
  }

  /** Use at most `count` connections for receipts. An interrupted stream continues once there is room again. */
  limitStreams(count) {
    this.#maxStreams = count;
    this.#updateStreams();
  }

  #watch(id) {
    this.receipts.set(id, { has: 0, of: 0, confirmed: new Set() });
    if (this.receipts.size > MAX_RECEIPTS) this.receipts.delete(this.receipts.keys().next().value);
    this.#watched = [id, ...this.#watched].slice(0, MAX_WATCHED);
    this.#updateStreams();
  }

  #updateStreams() {
    const wanted = this.#watched.slice(0, this.#maxStreams);
    for (const [id, stream] of this.#streams) {
      if (wanted.includes(id)) continue;
      stream.abort();
      this.#streams.delete(id);
    }
    for (const id of wanted) if (!this.#streams.has(id)) this.#stream(id);
  }

  /** Stream a message's receipts until every peer has it. */
  async #stream(id) {
    const receipt = this.receipts.get(id);
    const stream = new AbortController();
    this.#streams.set(id, stream);
    try {
      for await (const batch of events(`receipts?id=${id}`, stream.signal)) {
        for (const { data } of batch) {
          Object.assign(receipt, { has: data.has, of: data.of });
          for (const peer of data.new) receipt.confirmed.add(peer);
        }
        this.onReceipt(id);
      }
    } catch {
      // Keep the receipts so far; the next message gets its own stream.
    }
    if (stream.signal.aborted) return;
    this.#watched = this.#watched.filter(other => other !== id);
    this.#updateStreams();
  }
}
