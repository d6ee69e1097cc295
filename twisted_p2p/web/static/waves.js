/** Animates each broadcast as a wave of light along the tree, slowed down to be visible. */

const HOP_DURATION = 130; // ms; a real hop takes a few ms, which is too fast to see
const TRAIL_LENGTH = 0.5; // hops
const TRAIL_SEGMENTS = 6; // straight segments per trail
const MAX_WAVES = 6; // concurrent
const MAX_ANIMATED_RATE = 5; // messages/s above which only the senders glow

const at = (c, t, k) => {
  const u = 1 - t;
  return u * u * u * c[k] + 3 * u * u * t * c[k + 2] + 3 * u * t * t * c[k + 4] + t * t * t * c[k + 6];
};

/** One message's animation. `confirmed` has the id prefixes of peers with a receipt; null assumes delivery to all. */
class Wave {
  hop = 0;
  #reached = 0;

  constructor(network, origin, text, confirmed, now) {
    Object.assign(this, { origin, text, confirmed, start: now });
    this.peers = [...network.hopsFrom(origin)];
    this.last = this.peers.at(-1)[1];
    const hops = new Map(this.peers);
    this.links = network.shown
      .filter(peer => peer.parent && hops.has(peer))
      .map(peer => {
        const [here, before] = [hops.get(peer), hops.get(peer.parent)];
        return { peer, first: Math.min(here, before), isInwards: before > here };
      });
  }

  /** Light up the peers that the wave has reached. */
  step(now) {
    while (this.#reached < this.peers.length && this.peers[this.#reached][1] <= this.hop) {
      const [peer] = this.peers[this.#reached++];
      if (!this.confirmed || peer === this.origin) peer.litAt = now;
    }
    if (!this.confirmed) return;
    for (const [peer] of this.peers.slice(0, this.#reached)) {
      if (this.confirmed.delete(peer.id.slice(0, 12))) peer.litAt = now;
    }
  }

  draw(ctx) {
    for (const { peer, first, isInwards } of this.links) {
      const progress = this.hop - first;
      if (progress < 0 || progress > 1 + TRAIL_LENGTH || !peer.curve) continue;
      const [tail, head] = [Math.max(0, progress - TRAIL_LENGTH), Math.min(1, progress)];
      for (let part = 0; part <= TRAIL_SEGMENTS; part++) {
        const far = tail + ((head - tail) * part) / TRAIL_SEGMENTS;
        const t = isInwards ? 1 - far : far;
        ctx[part ? "lineTo" : "moveTo"](at(peer.curve, t, 0), at(peer.curve, t, 1));
      }
    }
  }
}

export class Waves {
  running = [];
  #recentStarts = [];

  constructor(network) {
    this.network = network;
  }

  /** Start a wave from `origin`. `getText` returns the message preview. */
  begin(origin, getText, confirmed = null) {
    const now = performance.now();
    this.#recentStarts = [...this.#recentStarts.slice(-MAX_ANIMATED_RATE), now];
    origin.litAt = now;
    const isCrowded = this.#recentStarts.length > MAX_ANIMATED_RATE && now - this.#recentStarts[0] < 1000;
    if (!confirmed && (isCrowded || this.running.length >= MAX_WAVES)) return;
    this.running.push(new Wave(this.network, origin, getText(), confirmed, now));
  }

  /** Advance the running waves and return them. */
  step(now, isStill) {
    this.running = this.running.filter(wave => now < wave.start + (wave.last + 1 + TRAIL_LENGTH) * HOP_DURATION);
    for (const wave of this.running) {
      wave.hop = isStill ? wave.last : (now - wave.start) / HOP_DURATION;
      wave.step(now);
    }
    return this.running;
  }
}
