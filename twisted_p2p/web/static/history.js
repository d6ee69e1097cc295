/** The messages that the page retains, within limits on their number and size. */

const MAX_ENTRIES = 300;
const MAX_CHARACTERS = 8_000_000;
const BUSY_SHARE = 1 / 4; // of a limit; a topic that takes more loses its entries first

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

const isLogged = ({ kind }) => kind === "message";

/**
 * Each entry has {kind, topic, time, source}. The kind is "message" (a broadcast or a post), "direct", "sent" or
 * "note". A "message" also has an id and, once the peer has streamed it, a cursor. A private entry has `to`.
 */
export class History {
  entries = [];
  /** Whether the limits have displaced an entry. */
  hasDiscarded = false;
  #kept = new WeakSet(); // the entries from before the last `expectOlder`
  #isWanted;

  /** `isWanted` returns whether a topic matches the filter. */
  constructor(isWanted) {
    this.#isWanted = isWanted;
  }

  /** Add entries, and return those that are new. After a change of the filter, the peer repeats some broadcasts. */
  add(incoming) {
    const held = new Map(this.entries.filter(isLogged).map(entry => [entry.id, entry]));
    const fresh = incoming.filter(({ id }) => !held.get(id)?.cursor);
    for (const entry of fresh) {
      this.remove(held.get(entry.id));
      this.entries.splice(this.#placeOf(entry), 0, entry);
    }
    this.#trim(() => 1, MAX_ENTRIES);
    this.#trim(({ source }) => source.length, MAX_CHARACTERS);
    return fresh;
  }

  /** Put `entry` in the place of `old`, unless it is a broadcast that the peer has streamed meanwhile. */
  replace(old, entry) {
    const at = this.entries.indexOf(old);
    if (entry.id && this.entries.some(({ id }) => id === entry.id)) this.remove(old);
    else if (at < 0) this.add([entry]);
    else this.entries[at] = entry;
  }

  remove(entry) {
    if (entry) this.entries = this.entries.filter(each => each !== entry);
  }

  /** Prepare for broadcasts that are older than some of the entries. */
  expectOlder() {
    this.#kept = new WeakSet(this.entries.filter(entry => !isLogged(entry)));
  }

  /** Put all further broadcasts after the present ones, because their cursors belong to another log. */
  beginLog() {
    for (const entry of this.entries) entry.cursor &&= -1;
  }

  #placeOf({ cursor, time }) {
    const later = this.entries.findIndex(entry => entry.cursor > cursor);
    let at = later < 0 ? this.entries.length : later;
    while (cursor && this.#kept.has(this.entries[at - 1]) && this.entries[at - 1].time > time) at--;
    return at;
  }

  /** Broadcasts have their own limits, so that they displace nothing private. So have posts, and the filter's. */
  #trim(weigh, limit) {
    const groupOf = entry => {
      if (!isLogged(entry)) return "other";
      return `${entry.to ? "post" : "broadcast"} ${this.#isWanted(entry.topic)}`;
    };
    for (const group of Map.groupBy(this.entries, groupOf).values()) {
      const discarded = excess(group, weigh, limit);
      this.entries = this.entries.filter(entry => !discarded.has(entry));
      this.hasDiscarded ||= discarded.size > 0;
    }
  }
}
