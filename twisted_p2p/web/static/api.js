/** Client for the peer's HTTP API. */

import { parseExcept } from "./json.js";

const STREAM_IDLE_TIMEOUT = 40_000; // ms until a silent stream is considered dead; keepalives come every 15 s
const RESPONSE_TIMEOUT = 15_000; // ms; a suspended peer accepts requests but never responds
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

/** Requests succeed but no events arrive, probably because a proxy buffers them. */
export class EventsBuffered extends Error {}

let token = "";

/** Use a token, or the one in a URL's fragment, which browsers never send. The default is the tab's last valid one. */
export function useToken(text) {
  const fragment = text.match(/^\s*https?:\/\/[^#]*#?(.*)/s)?.[1];
  const given = fragment?.replace(/%[0-9a-f]{2}/gi, unescape) ?? text;
  // Pasted text may include invisible characters, and fetch refuses a header with characters such as "…".
  token = given.replace(/[^\x21-\x7e]/g, "") || (sessionStorage.getItem(TOKEN_STORAGE_KEY) ?? "");
}

export const hasToken = () => Boolean(token);

useToken(location.href);

/** Keep a token for this tab only once the peer has accepted it, so that a wrong one cannot replace the right one. */
function judgeToken(sentToken, status) {
  const stored = sessionStorage.getItem(TOKEN_STORAGE_KEY);
  if (sentToken && (status < 300 || status === 404)) sessionStorage.setItem(TOKEN_STORAGE_KEY, sentToken);
  else if (status === 401 && sentToken === stored) sessionStorage.removeItem(TOKEN_STORAGE_KEY);
  else if (status === 401 && sentToken === token && stored) token = stored;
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
  // There is another token to try since this request was sent, so the user must not be prompted yet.
  if (response.status === 401 && token !== sentToken) return request(path, options);
  const body = await response.json().catch(() => ({}));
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
 * The field of `data` that `sourceField` names is not parsed: it is JSON text.
 */
export async function* events(path, signal, sourceField) {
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
