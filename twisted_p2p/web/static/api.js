/** Client for the peer's HTTP API. */

import { parseExcept } from "./json.js";

const STREAM_IDLE_TIMEOUT = 40_000; // ms until a silent stream is considered dead; keepalives come every 15 s
const RESPONSE_TIMEOUT = 15_000; // ms; a suspended peer accepts requests but never responds
const MAX_RETRY_DELAY = 5; // s
const TOKEN_STORAGE_KEY = "p2p-token";
const BASE_URL = location.origin + location.pathname; // omits any credentials in the page's URL

/** The group that this page shows, or "" for the main network. */
export const GROUP = new URLSearchParams(location.search).get("group") ?? "";
const API_PATH = GROUP ? `api/groups/${encodeURIComponent(GROUP)}/api/` : "api/";

let clockOffset = 0;

/** Return the peer's Unix time in seconds. The browser may run on a machine with a different clock. */
export const now = () => Date.now() / 1000 + clockOffset;

/** An error response from the peer. The message says what to do. */
export class ApiError extends Error {
  constructor(status, body) {
    super(body.error ?? `The peer responded with status ${status}.`);
    Object.assign(this, { status, body });
  }
}

/** Requests succeed but no events arrive. */
export class EventsBuffered extends Error {
  message = "A proxy between this page and the peer is probably buffering them. Disable its response buffering.";
}

/** Return the seconds to wait after a failure, given the number of earlier failures since the last success. */
export const retryDelay = failures => Math.min(MAX_RETRY_DELAY, 2 ** failures);

let token = "";
let otherReadings = []; // the tokens to try if the peer refuses this one

/**
 * Use a token, or the one in a URL's fragment, which browsers never send. The default is the tab's last valid one.
 *
 * A URL may lack its scheme or be part of a sentence, and a token may itself contain "#", so the peer has to decide.
 */
export function useToken(text) {
  const fragment = text.match(/#(.*)/s)?.[1] ?? "";
  const encoded = fragment.match(/^[\w.~%-]*/)[0];
  const decode = each => each.replace(/%[0-9a-f]{2}/gi, unescape);
  const fragments = [fragment, encoded, encoded.replace(/\.$/, "")].map(decode);
  const readings = /https?:\/\//i.test(text) ? fragments : [...fragments, text];
  // Pasted text may include invisible characters, and fetch refuses a header with characters such as "…".
  otherReadings = [...new Set(readings.map(each => each.replace(/[^\x21-\x7e]/g, "")))].filter(Boolean);
  token = otherReadings.shift() ?? sessionStorage.getItem(TOKEN_STORAGE_KEY) ?? "";
}

export const hasToken = () => Boolean(token);

useToken(location.href);

/** Keep a token for this tab only once the peer has accepted it, so that a wrong one cannot replace the right one. */
function judgeToken(sentToken, status) {
  const stored = sessionStorage.getItem(TOKEN_STORAGE_KEY);
  if (sentToken && (status < 300 || status === 404)) sessionStorage.setItem(TOKEN_STORAGE_KEY, sentToken);
  if (status !== 401) return;
  if (sentToken === stored) sessionStorage.removeItem(TOKEN_STORAGE_KEY);
  if (sentToken === token) token = otherReadings.shift() ?? stored ?? token;
}

async function request(path, options = {}) {
  const headers = { ...options.headers };
  const sentToken = token;
  if (token) headers["P2P-Token"] = token; // a reverse proxy may need Authorization for its own credentials
  const response = await fetch(new URL(API_PATH + path, BASE_URL), { ...options, headers, cache: "no-store" });
  const date = Date.parse(response.headers.get("Date")) / 1000;
  // The Date header has a resolution of one second, so ignore smaller differences.
  if (Math.abs(date + 0.5 - now()) > 1.5) clockOffset = date + 0.5 - Date.now() / 1000;
  judgeToken(sentToken, response.status);
  if (response.ok) return response;
  const body = await response.json().catch(() => ({}));
  // There is another token to try since this request was sent, so the user must not be prompted yet.
  if (response.status === 401 && token !== sentToken) return request(path, options);
  // A proxy sends these statuses while the peer is down. The peer's own errors have a message.
  if (!body.error && [502, 503, 504].includes(response.status)) throw new Error("The proxy cannot reach the peer.");
  throw new ApiError(response.status, body);
}

export async function get(path, signal) {
  return (await request(path, { signal: AbortSignal.any([signal, AbortSignal.timeout(RESPONSE_TIMEOUT)]) })).json();
}

/** Send `body`, which is JSON text, and return the response. */
export async function post(path, body) {
  const headers = { "Content-Type": "application/json" };
  return (await request(path, { method: "POST", headers, body })).json();
}

/**
 * Yield batches of server-sent events, as lists of {id, data}, until `signal` aborts or the peer ends the stream.
 * The first batch is empty, and marks the point after which no event is missed. This uses fetch, because EventSource
 * cannot send the token. Throws EventsBuffered if nothing arrives, since the peer always sends its position at once.
 * The field of `data` that `sourceField` names is not parsed: it is JSON text. `onHeaders` receives those of the response.
 */
export async function* events(path, signal, sourceField, onHeaders) {
  const dead = new AbortController();
  const ends = AbortSignal.any([signal, dead.signal]);
  let isBuffered = false;
  let timer = setTimeout(() => {
    isBuffered = true;
    dead.abort();
  }, RESPONSE_TIMEOUT);
  try {
    const response = await request(path, { signal: ends });
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    onHeaders?.(response.headers);
    yield [];
    let rest = "";
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      clearTimeout(timer);
      timer = setTimeout(() => dead.abort(), STREAM_IDLE_TIMEOUT);
      const blocks = (rest + value).split("\n\n");
      rest = blocks.pop();
      const found = blocks.map(block => readEvent(block, sourceField)).filter(event => event.data !== undefined);
      if (found.length) yield found;
    }
  } catch (error) {
    throw isBuffered ? new EventsBuffered() : error;
  } finally {
    clearTimeout(timer);
    dead.abort();
  }
}

function readEvent(block, sourceField) {
  const event = {};
  for (const line of block.split("\n")) {
    if (line.startsWith("id: ")) event.id = line.slice(4);
    else if (line.startsWith("data: ")) event.data = parseExcept(line.slice(6), sourceField);
  }
  return event;
}
