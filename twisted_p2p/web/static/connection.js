/**
 * The state of the page's connection to its peer. It follows from the latest status request and from the event stream:
 *
 *   connecting    One of the two has not succeeded yet.
 *   live          Both work. Only in this state does the page miss nothing.
 *   reconnecting  The peer responds, but the stream has broken and has not returned yet.
 *   blocked       The peer responds, but the stream is refused, or a proxy buffers it.
 *   unreachable   The status request has failed without a response.
 *   silent        It has timed out, and may never have got a connection.
 *   locked        It needs a token.
 *   refused       The peer has answered it with another error.
 */

import { ApiError, EventsBuffered } from "./api.js";

const DOWN_STATES = new Set(["unreachable", "silent", "locked", "refused"]);

export class Connection {
  #request = { state: "connecting" };
  #stream = { state: "connecting" };
  #listener;

  /** `listener` has `onChange`, and `onRecovery`, which is called when the peer responds again after an outage. */
  constructor(listener) {
    this.#listener = listener;
  }

  get #current() {
    return this.#request.state === "live" ? this.#stream : this.#request;
  }

  get state() {
    return this.#current.state;
  }

  /** The cause of the states "blocked" and "refused". */
  get error() {
    return this.#current.error;
  }

  /** Whether requests fail, so that the page has no current data and cannot send. */
  get isDown() {
    return DOWN_STATES.has(this.state);
  }

  onStatus() {
    const { isDown } = this;
    this.#request = { state: "live" };
    if (isDown && this.#stream.state === "blocked") this.#stream = { state: "reconnecting" }; // it had the same cause
    this.#listener.onChange();
    if (isDown) this.#listener.onRecovery();
  }

  onStatusFailed(error) {
    if (error instanceof ApiError) this.#request = { state: error.status === 401 ? "locked" : "refused", error };
    else this.#request = { state: error.name === "TimeoutError" ? "silent" : "unreachable" };
    this.#listener.onChange();
  }

  onStreamOpened() {
    this.#stream = { state: "live" };
    this.#listener.onChange();
  }

  /** Record that there is no stream. There is no `error` if the peer or the page has closed it. */
  onStreamEnded(error) {
    if (error instanceof ApiError || error instanceof EventsBuffered) this.#stream = { state: "blocked", error };
    else if (this.#stream.state !== "connecting") this.#stream = { state: "reconnecting" };
    this.#listener.onChange();
  }
}
