/** The messages that the page retains, within limits on their number and size. */

const MAX_ENTRIES = 300;
const MAX_CHARACTERS = 8_000_000;
const BUSY_SHARE = 1 / 4; // of a limit; a topic that takes more loses its entries first
const MAX_SEEN = 1000; // message ids remembered to suppress duplicates

/** Return the entries to discard so that their total weight is within `limit`: the oldest, of busy topics first. */
function excess(entries, weigh, limit) {
  const weights = new Map();
  for (const entry of entries) weights.set(entry.topic, (weights.get(entry.topic) ?? 0) + weigh(entry));
  let total = [...weights.values()].reduce((sum, weight) => sum + weight, 0);
  const found = new Set();
  for (const spared of [limit * BUSY_SHARE, -1]) {
    // The last entry stays even if it exceeds the limit by itself.
    for (const entry of entries.slice(0, -1)) {
      if (total <= limit) return found;
      if (found.has(entry) || weights.get(entry.topic) <= spared) continue;
      found.add(entry);
      weights.set(entry.topic, weights.get(entry.topic) - weigh(entry));
      total -= weigh(entry);
    }
  }
  return found;
}

const isBroadcast = ({ kind }) => kind === "message";

/** Each entry has {kind, topic, time, source}. The kind is "message" (a broadcast), "direct", "sent" or "note". */
export class History {
  entries = [];
  #seen = new Set();
  #kept = new WeakSet(); // the entries that `forgetBroadcasts` has left

  /** Add entries, and return those that are new. After a reconnect, the peer sends the latest broadcasts again. */
  add(incoming) {
    const fresh = incoming.filter(({ id }) => !this.#seen.has(id));
    for (const entry of fresh) {
      if (entry.id) this.#seen.add(entry.id); // direct messages have no id, and arrive once
      let at = this.entries.length;
      while (isBroadcast(entry) && this.#kept.has(this.entries[at - 1]) && this.entries[at - 1].time > entry.time) at--;
      this.entries.splice(at, 0, entry);
    }
    for (const id of this.#seen) {
      if (this.#seen.size <= MAX_SEEN) break;
      this.#seen.delete(id);
    }
    this.#trim(() => 1, MAX_ENTRIES);
    this.#trim(({ source }) => source.length, MAX_CHARACTERS);
    return fresh;
  }

  /** Discard the broadcasts, so that the peer can send another selection. It cannot repeat the other entries. */
  forgetBroadcasts() {
    this.entries = this.entries.filter(entry => !isBroadcast(entry));
    this.#kept = new WeakSet(this.entries);
    this.#seen.clear();
  }

  /** Broadcasts have their own limits, so that they cannot displace direct messages. */
  #trim(weigh, limit) {
    for (const group of Map.groupBy(this.entries, isBroadcast).values()) {
      const discarded = excess(group, weigh, limit);
      this.entries = this.entries.filter(entry => !discarded.has(entry));
    }
  }
}
