/** The network model: the peers, the broadcast tree from the local peer, and the radial layout. */

import { line, shorten } from "./words.js";

const SLOW_AFTER = 30; // s; being behind for less time is normal after a new message
const MAX_NAME_LENGTH = 24;
/** Warnings that do not mark a peer: "unreachable" has its own symbol, and the local peer reports the others. */
export const IGNORED_CODES = new Set(["unreachable", "alone", "not-joined", "list-not-enforced"]);

/** Return whether a nickname looks like "you", which stands for the local peer, in any case, width or alphabet. */
function looksLikeYou(nick) {
  const letters = nick.normalize("NFKD").replace(/[^\p{L}\p{N}]|\p{Default_Ignorable_Code_Point}/gu, "");
  return /^[yуүγυʏ][o0оοօᴏ][uυսᴜц]$/iu.test(letters);
}

/** One peer. `targetAngle` and `targetRadius` are its layout position; `angle` and `far` animate towards it. */
class Peer {
  nick = "";
  fullNick = "";
  about = {};
  address = "";
  state = "here"; // or "hidden" (behind NAT), "look" (has a warning), "gone" (failed), "left", "expelled"
  gone = 0;
  hops = -1; // from the local peer; -1 if no path is known
  trip = null;
  parent = null; // in the broadcast tree
  children = [];
  links = [];
  warnings = [];
  behind = 0;
  behindFor = 0;
  litAt = -Infinity;

  constructor(id) {
    this.id = id;
  }

  /** The display name. Nicknames are not unique, so those that could be mistaken get an id prefix. */
  get name() {
    if (!this.nick) return this.id.slice(0, 8);
    return this.hasDuplicateNick || looksLikeYou(this.nick) ? `${this.nick} ${this.id.slice(0, 4)}` : this.nick;
  }

  /** The name for places with enough room. */
  get fullName() {
    return this.fullNick === this.nick ? this.name : `${this.fullNick}${this.name.slice(this.nick.length)}`;
  }

  get isOnline() {
    return !this.departure;
  }

  setNick(nick) {
    this.fullNick = line(nick, Infinity);
    this.nick = shorten(this.fullNick, MAX_NAME_LENGTH);
    return this;
  }
}

/** Derive a stable angle from a peer id. */
const ownAngle = id => (parseInt(id.slice(0, 8), 16) / 2 ** 32) * 2 * Math.PI;

export class Network {
  peers = new Map();
  me = new Peer("");
  rings = 1;
  reach = [0, 1]; // the relative radius of each ring; crowded rings get more space

  #map = { peers: [], links: [] };
  #others = new Map();

  /** The peers to draw. */
  shown = [];

  get here() {
    return this.shown.filter(peer => peer.isOnline);
  }

  /** Return a peer's display name. A new peer's first message can arrive before the list has its nickname. */
  nameOf(id, nick = "") {
    const peer = this.peers.get(id);
    return (peer?.nick ? peer : new Peer(id).setNick(nick)).name;
  }

  /** Apply the response to `GET /api/peers`. */
  updatePeers(entries) {
    const before = this.peers;
    this.peers = new Map();
    for (const entry of entries) {
      const peer = before.get(entry.peer) ?? new Peer(entry.peer);
      peer.setNick(entry.nick);
      peer.about = entry.about;
      peer.address = entry.address;
      peer.isHidden = !entry.reachable;
      peer.isNeighbour = entry.neighbour;
      peer.departure = entry.expelled ? "expelled" : { failed: "gone", left: "left" }[entry.state];
      peer.gone = entry.gone ?? 0;
      this.peers.set(peer.id, peer);
      this.#others.delete(peer.id);
      if (entry.self) this.me = peer;
    }
    const nicks = Map.groupBy(this.peers.values(), peer => peer.nick.normalize().toLowerCase());
    for (const same of nicks.values()) for (const peer of same) peer.hasDuplicateNick = same.length > 1;
    this.#merge();
  }

  /** Apply the response to `GET /api/map`. */
  updateMap(map) {
    this.#map = map;
    const known = new Set(map.peers.map(entry => entry.peer));
    for (const id of this.#others.keys()) {
      if (known.has(id)) continue;
      this.#others.delete(id);
      this.peers.delete(id);
    }
    this.#merge();
  }

  /** Merge the latest peer list and the latest map. */
  #merge() {
    const map = this.#map;
    const mapped = map.peers.map(entry => this.peers.get(entry.peer) ?? this.#addUnlisted(entry.peer));
    for (const peer of this.peers.values()) Object.assign(peer, { hops: -1, parent: null, trip: null, links: [] });
    map.peers.forEach((entry, index) => {
      const peer = mapped[index];
      peer.behind = entry.behind ?? 0;
      peer.behindFor = entry.behind_for ?? 0;
      peer.warnings = entry.warnings ?? [];
      if (entry.hops === undefined) return;
      if (entry.hops === 0) this.me = peer;
      peer.hops = entry.hops;
      peer.trip = entry.trip;
      peer.parent = mapped[entry.through] ?? null;
    });
    for (const { ends, tree, trip } of map.links) {
      const [a, b] = ends.map(index => mapped[index]);
      a.links.push({ to: b, tree, trip });
      b.links.push({ to: a, tree, trip });
    }
    this.arrange();
  }

  /** Add a peer that is on the map but not in the list. With --max-known, this applies to most peers. */
  #addUnlisted(id) {
    const peer = this.#others.get(id) ?? new Peer(id);
    this.#others.set(id, peer);
    this.peers.set(id, peer);
    return peer;
  }

  #updateState(peer) {
    const slow = peer.behind > 0 && peer.behindFor > SLOW_AFTER;
    const isWrong = slow || peer.warnings.some(code => !IGNORED_CODES.has(code));
    peer.state = peer.departure ?? (isWrong ? "look" : peer.isHidden ? "hidden" : "here");
  }

  /** Compute the layout: the local peer at the centre, and each other peer on a ring outside its parent. */
  arrange() {
    const { me } = this;
    for (const peer of this.peers.values()) {
      this.#updateState(peer);
      peer.children = [];
      // Neighbours are known before the next map arrives.
      if (peer.hops < 0 && peer.isNeighbour) Object.assign(peer, { hops: 1, parent: me });
    }
    Object.assign(me, { hops: 0, parent: null, trip: 0 });
    const near = [...this.peers.values()]
      .filter(peer => peer.isOnline && peer.hops >= 0)
      .sort((a, b) => a.hops - b.hops);
    for (const peer of near) {
      if (peer === me) continue;
      if (!peer.parent?.isOnline) peer.parent = me; // the parent has departed; the next map corrects this
      peer.parent.children.push(peer);
    }
    this.#spaceRings(near);
    this.#spread(near);
    for (const peer of this.peers.values()) this.#placeLoose(peer);
    this.shown = [...this.peers.values()].filter(peer => peer.isOnline || peer.state === "gone");
  }

  #spaceRings(near) {
    this.rings = Math.max(1, ...near.map(peer => peer.hops));
    const full = Array(this.rings + 1).fill(0);
    for (const peer of near) full[peer.hops]++;
    const most = Math.max(...full);
    let sum = 0;
    const reach = full.map((count, ring) => (sum += ring && 0.35 + Math.sqrt(count / most)));
    this.reach = reach.map(far => far / sum);
    this.full = full;
  }

  /** Give each peer a sector proportional to the number of leaves in its subtree. */
  #spread(near) {
    for (const peer of near) peer.children.sort((a, b) => (a.id < b.id ? -1 : 1));
    for (const peer of [...near].reverse()) peer.size = peer.children.reduce((sum, child) => sum + child.size, 0) || 1;
    Object.assign(this.me, { from: 0, targetAngle: 0, targetRadius: 0 });
    for (const peer of near) {
      let { from } = peer;
      peer.children.forEach((child, index) => {
        child.from = from;
        from += (child.size / this.me.size) * 2 * Math.PI;
        child.targetAngle = (child.from + from) / 2;
        const gap = this.reach[child.hops] - this.reach[child.hops - 1];
        // A crowded ring becomes a band.
        const inwards = this.full[child.hops] > 60 ? (((index * 3 + peer.children.length) % 5) * 0.13 * gap) : 0;
        child.targetRadius = this.reach[child.hops] - inwards;
      });
    }
  }

  /** Place departed peers outside the rings, and live peers without a known path on the outermost ring. */
  #placeLoose(peer) {
    if (!peer.isOnline || peer.hops < 0) {
      peer.targetAngle = peer.angle ?? ownAngle(peer.id);
      peer.targetRadius = peer.isOnline ? 1 : 1.09;
    }
    peer.angle ??= peer.targetAngle;
    peer.far ??= peer.targetRadius;
  }

  /** Return the number of tree hops from `origin` to each peer, which is how its broadcasts spread. */
  hopsFrom(origin) {
    const hops = new Map([[origin, 0]]);
    for (const [peer, count] of hops) {
      const adjacent = peer.parent ? [peer.parent, ...peer.children] : peer.children;
      for (const next of adjacent) if (!hops.has(next)) hops.set(next, count + 1);
    }
    return hops;
  }
}
