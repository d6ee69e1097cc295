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

/** Direct messages have no id. Two streams overlap for a moment, and may both deliver one. */
const isRepeatedDirect = (entry, other) =>
  entry.stream !== other.stream && ["kind", "peer", "time", "topic", "source"].every(key => entry[key] === other[key]);

/** The link of a message before which the peer has skipped a backlog. */
export const SKIPPED = Infinity;

/** Return whether a stream with this query has shown that no match lies between `cursor` and the entry. */
function follows({ links }, query, cursor) {
  const previous = links.get(query);
  return previous === null ? cursor === undefined : previous <= cursor;
}

/**
 * Each entry has {kind, topic, time, source}. The kind is "message" (a broadcast or a post), "direct", "sent" or
 * "note". A "message" also has an id and, once the peer has streamed it, a cursor. A private entry has `to`.
 *
 * A streamed "message" has `links`: for each query that has delivered it, the cursor of the preceding match, or null if
 * the stream began with it. The list has a hole wherever a link does not lead to the entry before it, whether the
 * messages in between were never loaded, were skipped, or were discarded.
 */
export class History {
  entries = [];
  /** Whether the limits have displaced an entry. */
  hasDiscarded = false;
  #kept = new WeakSet(); // the entries from before the last `expectOlder`
  #afterDiscarded = new WeakSet(); // the entries before which one without a cursor was discarded
  #log = 0; // counts the peer's logs, because cursors are comparable only within one
  #isWanted;

  /** `isWanted` returns whether a topic matches the filter. */
  constructor(isWanted) {
    this.#isWanted = isWanted;
  }

  /** Return a history with the same entries, which later changes of this one do not affect. */
  copy() {
    const copy = Object.assign(new History(this.#isWanted), { entries: [...this.entries] });
    [copy.hasDiscarded, copy.#afterDiscarded, copy.#log] = [this.hasDiscarded, this.#afterDiscarded, this.#log];
    return copy;
  }

  /** Add entries, and return those that are new. After a change of the filter, the peer repeats some messages. */
  add(incoming) {
    const held = new Map(this.entries.filter(isLogged).map(entry => [entry.id, entry]));
    const fresh = incoming.filter(entry => !this.#merge(entry, held.get(entry.id)));
    for (const entry of fresh) {
      entry.log ??= this.#log;
      this.remove(held.get(entry.id));
      this.entries.splice(this.#placeOf(entry), 0, entry);
    }
    this.#trim(() => 1, MAX_ENTRIES);
    this.#trim(({ source }) => source.length, MAX_CHARACTERS);
    return fresh;
  }

  /** Return whether an entry is a repeat, and keep what that adds to the `held` entry with the same id. */
  #merge(entry, held) {
    if (entry.kind === "direct") return this.entries.some(each => isRepeatedDirect(entry, each));
    if (!held?.cursor) return false;
    for (const [query, previous] of held.log === this.#log ? entry.links : []) {
      if (Number.isFinite(previous) || !held.links.has(query)) held.links.set(query, previous);
    }
    return true;
  }

  /** Return whether an entry is a broadcast or a post from before the newest one. */
  isOlder({ cursor, log }) {
    return this.entries.some(entry => entry.log === log && entry.cursor > cursor);
  }

  /** Return the entries that match the topic filter and may lack a predecessor. `query` is that of the filter. */
  findHoles(query) {
    const found = new Set();
    let [last, lastMatch, isBroken, hasDiscarded] = [{}, {}, false, false];
    for (const entry of this.entries) {
      hasDiscarded ||= this.#afterDiscarded.has(entry);
      if (entry.cursor) {
        if (entry.log !== last.log) [last, lastMatch, isBroken] = [{}, {}, false];
        isBroken ||= !follows(entry, "", last.cursor);
        last = entry;
      }
      if (entry.kind === "note" || !this.#isWanted(entry.topic)) continue;
      if (hasDiscarded || (entry.cursor && isBroken && !follows(entry, query, lastMatch.cursor))) found.add(entry);
      hasDiscarded = false;
      if (entry.cursor) [lastMatch, isBroken] = [entry, false];
    }
    return found;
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
    this.#log++;
  }

  #placeOf({ cursor, time, log }) {
    const later = this.entries.findIndex(entry => entry.log === log && entry.cursor > cursor);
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
      if (!discarded.size) continue;
      this.hasDiscarded = true;
      this.entries = this.entries.filter((entry, index, all) => {
        const isUnlinked = discarded.has(entry) && (!entry.cursor || this.#afterDiscarded.has(entry));
        if (isUnlinked && all[index + 1]) this.#afterDiscarded.add(all[index + 1]);
        return !discarded.has(entry);
      });
    }
  }
}
