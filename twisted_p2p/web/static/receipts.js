/** Follows the receipts of this page's broadcasts and posts. It asks about one at a time, to need one connection. */

import { events, now } from "./api.js";
import { clock, formatInteger, plural } from "./words.js";

const MAX_RECEIPTS = 300;
const MAX_RETURNED = 50; // the peer's limit on `also`
const FIRST_TURN = 1500; // ms for which a new broadcast has the connection
const LATER_TURN = 5000; // ms; enough for a slow network
const MAX_PAUSE = 30; // s between two turns of a broadcast; each turn queries all peers
const MAX_POST_PAUSE = 300; // s; likewise for a post, whose recipient may be offline for days
const MIN_PAUSE = 0.25; // s between any two turns; all peers and programs share one rate limit for receipt queries

export class Receipts {
  /** Called with the id of a broadcast whose receipt has changed. */
  onChange = () => {};
  #byId = new Map();
  #turn = new AbortController();

  /** Follow a new broadcast or post. `offline` has the ids of the failed peers, which the peer's count omits. */
  add(id, offline, isPost) {
    const count = { has: 0, of: 0, confirmed: new Set(), countedAt: 0 };
    this.#byId.set(id, { id, isPost, offline: isPost ? [] : offline, returned: [], ...count, turns: 0, due: 0 });
    if (this.#byId.size > MAX_RECEIPTS) this.#byId.delete(this.#byId.keys().next().value);
    this.#turn.abort();
  }

  has(id) {
    return this.#byId.has(id);
  }

  /** Count the incomplete receipts again, because a peer has returned. */
  recount() {
    for (const receipt of this.#byId.values()) if (!isComplete(receipt)) Object.assign(receipt, { turns: 0, due: 0 });
  }

  /** Include the peers that were offline at a broadcast and have returned, because they catch up on it. */
  includeReturned(network) {
    for (const receipt of this.#byId.values()) {
      const online = receipt.offline.filter(id => network.peers.get(id)?.isOnline && !receipt.returned.includes(id));
      const added = online.slice(0, MAX_RETURNED - receipt.returned.length);
      if (added.length) Object.assign(receipt, { returned: [...receipt.returned, ...added], turns: 0, due: 0 });
    }
  }

  /** Return the id prefixes of the peers that have a broadcast, as a set that keeps growing. */
  confirmedBy(id) {
    return this.#byId.get(id)?.confirmed;
  }

  /** Describe how far a broadcast has spread. This avoids "all", because the page may not know every absent member. */
  describe(id) {
    const receipt = this.#byId.get(id);
    if (!receipt) return "";
    const { has, of, countedAt } = receipt;
    const offline = receipt.offline.length;
    if (!countedAt) return "sent";
    if (receipt.isPost) return describePost(receipt);
    const absent = offline ? `; ${formatInteger(offline)} more ${offline > 1 ? "were" : "was"} offline` : "";
    if (isComplete(receipt)) return `delivered to ${plural(has, "peer")}${absent}`;
    const count = of ? `${formatInteger(has)} of ${plural(of, "peer")}` : "no peer";
    return `delivered to ${count} as of ${clock(countedAt)}${absent}`;
  }

  /** Give a turn to the broadcast that has waited longest, or to the newest. Return the seconds until the next call. */
  async poll(signal) {
    const [receipt] = [...this.#byId.values()].reverse().sort((a, b) => a.due - b.due);
    if (!receipt || receipt.due > now()) return MIN_PAUSE;
    const turn = (this.#turn = new AbortController());
    const timer = setTimeout(() => turn.abort(), receipt.turns ? LATER_TURN : FIRST_TURN);
    receipt.due = now() + Math.min(receipt.isPost ? MAX_POST_PAUSE : MAX_PAUSE, 2 ** receipt.turns++);
    const { returned } = receipt;
    const path = `receipts?id=${receipt.id}${returned.map(id => `&also=${id}`).join("")}`;
    try {
      for await (const batch of events(path, AbortSignal.any([signal, turn.signal]))) {
        for (const { data } of batch) if (!data.error) this.#update(receipt, data, returned);
      }
    } catch {
      // The count keeps its time, and gets another turn.
    }
    clearTimeout(timer);
    return MIN_PAUSE;
  }

  #update(receipt, { has, of, waiting, new: peers }, included) {
    // Each turn counts from zero.
    Object.assign(receipt, { has: Math.max(has, receipt.has), of: Math.max(of, receipt.of), countedAt: now() });
    receipt.waiting = waiting;
    for (const peer of peers) receipt.confirmed.add(peer);
    // Without any recipient, the peer counts those that come later.
    receipt.offline = of ? receipt.offline.filter(id => !included.includes(id)) : [];
    if (!waiting && included === receipt.returned) receipt.due = Number.MAX_VALUE;
    this.onChange(receipt.id);
  }
}

const isComplete = ({ has, of, isPost, confirmed }) => (isPost ? confirmed.size > 0 : of > 0 && has >= of);

/** Only the recipient confirms a post by name. Until it does, `has` counts the peers that carry the post. */
function describePost({ has, waiting, confirmed, countedAt }) {
  if (confirmed.size) return "stored by the recipient";
  if (!waiting) return "not delivered: the recipient has rejected it, is too old to open it, or was expelled";
  const carriers = has ? `carried by ${plural(has, "other peer")}` : "no other peer has confirmed it";
  return `waiting for the recipient as of ${clock(countedAt)}; ${carriers}`;
}
