/**
 * Keeps one event stream open. The peer does not store direct messages, so when the filter changes, the old stream
 * stays until its successor works, and until it has delivered the direct messages from before the successor.
 *
 * The peer applies the pattern to broadcasts, so it finds older matches in its log, and sends no unwanted values.
 */

import { ApiError, events, retryDelay } from "./api.js";
import { SKIPPED } from "./history.js";

/** The number of recent broadcasts with which the page, or a new filter, starts. */
export const LOADED = 100;
const DRAIN_TIMEOUT = 5000; // ms for which a new stream waits for the direct messages on the old one

/** One event stream. `run` identifies the peer's process, and `directs` counts that run's direct messages so far. */
class Stream extends AbortController {
  run = "";
  directs = NaN;
  #onProgress = null;

  readPosition(headers) {
    const [run, count] = (headers.get("P2P-Direct-Position") ?? "").split(" ");
    [this.run, this.directs] = [run, Number(count)];
  }

  countDirects(batch) {
    this.directs += batch.filter(({ data }) => data.event === "direct").length;
    this.#onProgress?.();
  }

  /** Wait until this stream has delivered the direct messages that precede `next`. Return whether it has in time. */
  async drain(next) {
    const { promise, resolve } = Promise.withResolvers();
    this.#onProgress = () => this.directs >= next.directs && resolve(true);
    if (this.run !== next.run) return false;
    this.#onProgress();
    const timer = setTimeout(resolve, DRAIN_TIMEOUT, false);
    return promise.finally(() => clearTimeout(timer));
  }
}

export class EventFeed {
  #open = null; // the stream that works
  #opening = null; // the stream that has delivered nothing yet
  #timer;
  #failures = 0;
  #streams = 0;
  #refusedQuery = "";
  /** By query: the id of the last event, and the cursor of the last message. It has no filter but the present one. */
  #places = new Map();

  /**
   * `listener` has `onConnect`, which is awaited before each stream's first events, `onEvents`, and `onBreak`, which is
   * called when direct messages stop arriving.
   */
  constructor(connection, filter, listener) {
    Object.assign(this, { connection, filter, listener });
  }

  /** Open a stream now, unless there is one. */
  start() {
    if (!this.#open) this.#connect();
  }

  stop() {
    clearTimeout(this.#timer);
    this.#opening?.abort();
    this.#opening = null;
    this.#close();
  }

  /** Switch to the filter's new pattern. */
  refilter() {
    for (const query of this.#places.keys()) if (query) this.#places.delete(query);
    this.#refusedQuery = "";
    this.#connect();
  }

  async #connect() {
    clearTimeout(this.#timer);
    this.#opening?.abort();
    const stream = (this.#opening = new Stream());
    const query = this.filter.query === this.#refusedQuery ? "" : this.filter.query;
    const error = await this.#read(stream, query).catch(failure => failure);
    if (stream.signal.aborted) return;
    if (stream === this.#opening) this.#opening = null;
    if (query && error instanceof ApiError && error.status === 400) {
      this.#refusedQuery = query;
      this.filter.showError(error.message);
      this.#connect();
      return;
    }
    this.#close(error); // an old stream is no substitute, because it lacks the broadcasts of the new filter
    if (this.#opening) return;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#connect(), 1000 * retryDelay(this.#failures++));
  }

  #close(error) {
    const stream = this.#open;
    this.#open = null;
    stream?.abort();
    this.connection.onStreamEnded(error);
    if (stream) this.listener.onBreak();
  }

  /** Pass on the events, each with the number of its `stream`, and each broadcast with its `link`: see `History`. */
  async #read(stream, query) {
    const number = ++this.#streams;
    const place = { position: null, previous: null, ...this.#places.get(query) };
    const start = place.position === null ? `last=${LOADED}` : `after=${place.position}`;
    const path = `events?own=1&${start}&most=500&all_direct=1${query}`;
    for await (const batch of events(path, stream.signal, "message", headers => stream.readPosition(headers))) {
      if (!batch.length) await this.listener.onConnect(stream.signal);
      else if (stream === this.#opening) await this.#takeOver(stream);
      if (!batch.length || stream.signal.aborted) continue;
      for (const { id, data } of batch) {
        data.stream = number;
        this.#advance(place, query, id, data);
      }
      this.#places.set(query, place);
      this.listener.onEvents(batch.map(({ data }) => data));
      stream.countDirects(batch);
    }
  }

  async #takeOver(stream) {
    const isDrained = (await this.#open?.drain(stream)) ?? true;
    if (stream.signal.aborted) return;
    if (!isDrained) this.#close();
    this.#open?.abort();
    [this.#open, this.#opening, this.#failures] = [stream, null, 0];
    this.connection.onStreamOpened();
  }

  #advance(place, query, id, event) {
    if (event.event === "forgotten") {
      this.#places.clear();
      place.previous = null;
    } else if (event.event === "skipped") place.previous = SKIPPED;
    else if (event.event === "message") {
      event.link = { query, previous: place.previous };
      place.previous = event.cursor;
    }
    // The start of an empty log has no id.
    place.position = id ?? (event.event === "cursor" ? event.cursor : place.position);
  }
}
