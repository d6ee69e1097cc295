/** The HTTP API of the peer, as this page uses it. */

const PATIENCE = 40_000; // ms without a sign of life, which comes every 15 s: then a stream is taken for dead
const LATE = 15_000; // ms for an answer: a peer that is stopped takes requests, and never answers
const KEEP = "p2p-token";
const HERE = location.origin + location.pathname; // without a password, which the address may have

let ahead = 0;

/** The date at the peer, in seconds since 1970: this browser's clock may be another machine's. */
export const now = () => Date.now() / 1000 + ahead;

/** An answer that is a refusal: its text says what to do. */
export class Refused extends Error {
  constructor(status, text) {
    super(text);
    this.status = status;
  }
}

/** Answers come, but no events: something on the way keeps them. */
export class HeldBack extends Error {}

/** The token stands behind the # of the address, which no browser sends, and stays in this tab. */
function findToken() {
  const given = decodeURIComponent(location.hash.slice(1).replace(/%(?![0-9a-f]{2})/gi, "%25"));
  if (given) sessionStorage.setItem(KEEP, given);
  return given || sessionStorage.getItem(KEEP) || "";
}

let token = findToken();

export function useToken(text) {
  token = text.replace(/[^\x21-\x7e]/g, ""); // what is copied may have spaces around it, which can't be seen
  sessionStorage.setItem(KEEP, token);
}

async function request(path, options = {}) {
  const headers = { ...options.headers };
  if (token) headers["P2P-Token"] = token; // a proxy in front of the page may want its password in Authorization
  const answer = await fetch(new URL(`api/${path}`, HERE), { ...options, headers, cache: "no-store" });
  const date = Date.parse(answer.headers.get("Date")) / 1000;
  // It has whole seconds: what is less than that is no difference.
  if (Math.abs(date + 0.5 - now()) > 1.5) ahead = date + 0.5 - Date.now() / 1000;
  if (answer.ok) return answer;
  const said = await answer.json().catch(() => ({}));
  // A proxy answers like this while the peer is down. The peer's own errors have a text.
  if (!said.error && [502, 503, 504].includes(answer.status)) throw new Error("The proxy can't reach the peer.");
  throw new Refused(answer.status, said.error ?? `The peer answers with ${answer.status}.`);
}

export async function get(path, signal) {
  return (await request(path, { signal: AbortSignal.any([signal, AbortSignal.timeout(LATE)]) })).json();
}

export async function post(path, value) {
  const headers = { "Content-Type": "application/json" };
  return (await request(path, { method: "POST", headers, body: JSON.stringify(value) })).json();
}

/**
 * Server-sent events, as lists of {id, data}, until the signal or the peer ends them. The first list is empty, and
 * comes as soon as nothing is missed any more. EventSource can't send the token. Raises HeldBack if nothing comes: the
 * peer tells its place at once.
 */
export async function* events(path, signal) {
  const dead = new AbortController();
  const ends = AbortSignal.any([signal, dead.signal]);
  let isHeld = false;
  let watch = setTimeout(() => {
    isHeld = true;
    dead.abort();
  }, LATE);
  try {
    const answer = await request(path, { signal: ends });
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    yield [];
    let rest = "";
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      clearTimeout(watch);
      watch = setTimeout(() => dead.abort(), PATIENCE);
      const blocks = (rest + value).split("\n\n");
      rest = blocks.pop();
      const found = blocks.map(readEvent).filter(event => event.data !== undefined);
      if (found.length) yield found;
    }
  } catch (error) {
    throw isHeld ? new HeldBack() : error;
  } finally {
    clearTimeout(watch);
    dead.abort();
  }
}

function readEvent(block) {
  const event = {};
  for (const line of block.split("\n")) {
    if (line.startsWith("id: ")) event.id = line.slice(4);
    else if (line.startsWith("data: ")) event.data = JSON.parse(line.slice(6));
  }
  return event;
}
