/** The form that sends messages. */

import { now, post, ApiError } from "./api.js";
import { plain } from "./words.js";

const CLOCK_ERROR = 3; // s by which the page may misjudge the peer's time

/** Return the JSON source of the value to send. JSON is passed on as typed, so that no number is rounded. */
function sourceOf(text, isJson) {
  if (!isJson) return JSON.stringify(text);
  JSON.parse(text);
  return text.trim();
}

/** Return whether an error proves that the message will not arrive. After a timeout or a lost link, it still may. */
function isRefusal(error) {
  if (!(error instanceof ApiError)) return false;
  return error.status < 500 || (error.status === 503 && !error.body.ended) || error.body.no_handler === true;
}

function explain(error, to) {
  if (!(error instanceof ApiError)) return "This peer did not respond.";
  return plain(to ? error.message.replaceAll(to.id, () => to.name) : error.message);
}

/** Return whether a streamed message may be the `sent` one. The peer writes JSON in its own way. */
function isEchoOf(sent, { peer, to, topic, time, source, isBinary }) {
  const isAddressed = peer === sent.peer && to?.id === sent.to?.id && topic.normalize() === sent.topic.normalize();
  const canonical = text => JSON.stringify(JSON.parse(text));
  return isAddressed && !isBinary && time > sent.time - CLOCK_ERROR && canonical(source) === canonical(sent.source);
}

/** Return the tag of a message that has one recipient. */
export const describeRecipient = ({ name, isPost }) => `${isPost ? "private post" : "direct"} to ${name}`;

/** Return the recipient of posts. Its label begins with the id, because any peer can take a nickname. */
function postRecipient(id, name) {
  const label = name ? `${id.slice(0, 16)} (${name})` : id.slice(0, 16);
  return { id, name: label, fullName: label, isPost: true };
}

export class Composer {
  to = null;
  /** Resolves when the peer has responded to the latest broadcast. */
  sending = Promise.resolve();
  /** Called with an outdated history entry or null, and with the entry that takes its place. */
  onEntry = () => {};
  #queues = new Map(); // the latest request for each recipient
  #unconfirmed = new Map(); // for each broadcast or post whose id is unknown, the function that takes its id
  #memberNames = new Map(); // by id, for the recipients that were chosen from the member list

  constructor(form, network, receipts) {
    Object.assign(this, { network, receipts, fields: form.elements });
    form.addEventListener("submit", event => {
      event.preventDefault();
      this.#submit(this.fields.text.value);
    });
  }

  /** Address the following messages to `peer` only, or to all peers if it is null. */
  address(peer) {
    this.to = peer;
    this.fields.to.hidden = !peer;
    this.fields.to.textContent = peer ? `${describeRecipient(peer)} ×` : "";
    this.fields.text.focus();
  }

  /** Return the recipient of posts that has this id. `memberName` is its name on the member list, if that is known. */
  postRecipient(id, memberName) {
    if (memberName) this.#memberNames.set(id, memberName);
    return postRecipient(id, this.#memberNames.get(id) ?? this.network.peers.get(id)?.nick);
  }

  /** Offer a post while the recipient of direct messages is offline. Only the user switches, since a post is stored. */
  updateOffer() {
    const { to } = this;
    const peer = this.network.peers.get(to?.id);
    this.fields.store.hidden = !to || Boolean(to.isPost || peer?.isOnline) || peer?.state === "expelled";
  }

  /** Take a message from the peer's log. It confirms a send whose response is late or lost. */
  onStreamed(entry) {
    if (this.receipts.has(entry.id)) return;
    for (const [sent, confirm] of this.#unconfirmed) {
      if (!isEchoOf(sent, entry)) continue;
      this.#unconfirmed.delete(sent);
      confirm(entry.id);
      return;
    }
  }

  #submit(text) {
    if (!text.trim()) return;
    const { to, fields } = this;
    const message = { kind: "sent", peer: this.network.me.id, to, topic: fields.topic.value.trim(), time: now() };
    try {
      message.source = sourceOf(text, fields.json.checked);
    } catch (error) {
      const source = `Not sent: the text is not valid JSON (${error.message}).`;
      return this.onEntry(null, { kind: "note", time: now(), source });
    }
    fields.text.value = "";
    const pending = { ...message, state: "sending …", isPending: true };
    this.onEntry(null, pending);
    // Concurrent requests could overtake each other, and those for a suspended peer would take all connections.
    const request = Promise.resolve(this.#queues.get(to?.id))
      .then(() => this.#send(message, text))
      .then(result => this.onEntry(pending, result));
    this.#queues.set(to?.id, request);
    if (!to) this.sending = request;
  }

  /** Send a message, and return the entry that shows the outcome. */
  async #send(entry, text) {
    const { to, topic, source } = entry;
    const isDirect = to && !to.isPost;
    const offline = this.network.shown.filter(peer => !peer.isOnline).map(peer => peer.id);
    const confirm = id => {
      this.#unconfirmed.delete(entry);
      this.receipts.add(id, offline, Boolean(to));
      return { ...entry, kind: "message", id };
    };
    const echo = new Promise(resolve => isDirect || this.#unconfirmed.set(entry, resolve));
    try {
      const others = JSON.stringify({ topic, to: to?.id, store: to?.isPost });
      const response = post("messages", `{"value":${source},${others.slice(1)}`);
      const id = await Promise.race([response.then(body => body.id), echo]);
      return isDirect ? { ...entry, state: "delivered" } : confirm(id);
    } catch (error) {
      const cause = explain(error, to);
      if (!isRefusal(error)) {
        const doubtful = { ...entry, state: `Not confirmed, but it may still arrive. ${cause}`, isBad: true };
        echo.then(id => this.onEntry(doubtful, confirm(id)));
        return doubtful;
      }
      this.#unconfirmed.delete(entry);
      // If the recipient has changed meanwhile, the next Enter would send a private text to other peers.
      const isPutBack = this.to?.id === to?.id && !this.fields.text.value;
      if (isPutBack) this.fields.text.value = text;
      return { kind: "note", time: now(), source: `Not sent: ${cause}${isPutBack ? "" : ` The text was: ${text}`}` };
    }
  }
}
