/** Draws the network graph: the local peer at the centre, one ring per hop, and the links of the broadcast tree. */

import { disc, drawBackground, stroke, trace } from "./background.js";
import { writeEmphasised } from "./labels.js";

const COLOURS = ["bg", "ink", "soft", "line", "link", "peer", "wave", "look", "gone"];
const GLOW_DURATION = 900; // ms
const SHADES = 8; // glow levels; one fill per level, however many peers glow
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

export class NetworkGraph {
  view = { x: 0, y: 0, zoom: 1 };
  selected = null;
  hovered = null;
  colours = {};
  width = 0;
  height = 0;
  #isFrameRequested = false;
  #isMoving = false;
  #isStale = true;
  #background = document.createElement("canvas"); // caches the static layer, so that frames are cheap

  constructor(canvas, network, waves) {
    Object.assign(this, { canvas, network, waves, ctx: canvas.getContext("2d") });
    new ResizeObserver(() => this.#resize()).observe(canvas);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.#readColours());
    this.#readColours();
  }

  /** Request a frame. Rendering continues only while something moves, so an idle page uses no CPU. */
  requestFrame() {
    if (this.#isFrameRequested) return;
    this.#isFrameRequested = true;
    requestAnimationFrame(now => this.#draw(now));
  }

  /** Animate the peers towards a new layout. */
  move() {
    this.#isMoving = true;
    this.requestFrame();
  }

  /** Set the pan and zoom. */
  setView(view) {
    this.view = view;
    this.#isStale = true;
    this.requestFrame();
  }

  #resize() {
    const { width, height } = this.canvas.getBoundingClientRect();
    const scale = devicePixelRatio || 1;
    Object.assign(this, { width, height, scale });
    for (const canvas of [this.canvas, this.#background]) {
      canvas.width = width * scale;
      canvas.height = height * scale;
      canvas.getContext("2d").setTransform(scale, 0, 0, scale, 0, 0);
    }
    this.setView(this.view);
  }

  #readColours() {
    const probe = document.body.appendChild(document.createElement("i"));
    for (const name of COLOURS) {
      probe.style.color = `var(--${name})`;
      this.colours[name] = getComputedStyle(probe).color;
    }
    probe.remove();
    this.setView(this.view);
  }

  // --- geometry

  /** Compute the centre, the radii of the outermost ring, and the size of the dots. */
  #measure() {
    const { width, height, view } = this;
    const count = this.network.shown.length;
    const margin = count > 50 ? 34 : 54;
    this.centre = [width / 2 + view.x, height / 2 + view.y];
    this.rim = [
      Math.min(width / 2 - margin, height * 0.64) * view.zoom,
      Math.min(height * 0.43, width * 0.45) * view.zoom,
    ];
    const room = Math.min(1, Math.min(width, height) / 640);
    this.radius = Math.max(1.9, Math.min(5.5, 34 / Math.sqrt(count))) * Math.sqrt(view.zoom * room);
  }

  #at(angle, far) {
    const { centre, rim } = this;
    return [centre[0] + far * rim[0] * Math.cos(angle), centre[1] + far * rim[1] * Math.sin(angle)];
  }

  /** Return the Bézier curve from a peer's parent to the peer. */
  #curve(peer) {
    const { parent } = peer;
    const half = (peer.far + parent.far) / 2;
    const first = this.#at(parent === this.network.me ? peer.angle : parent.angle, half);
    return [parent.x, parent.y, ...first, ...this.#at(peer.angle, half), peer.x, peer.y];
  }

  /** Move the peers one step towards their targets, and return whether any is still moving. */
  #step() {
    let isMoving = false;
    const part = reducedMotion.matches ? 1 : 0.12;
    for (const peer of this.network.shown) {
      const angleError = Math.atan2(Math.sin(peer.targetAngle - peer.angle), Math.cos(peer.targetAngle - peer.angle));
      const radiusError = peer.targetRadius - peer.far;
      isMoving ||= Math.abs(angleError) + Math.abs(radiusError) > 0.001;
      peer.angle += angleError * part;
      peer.far += radiusError * part;
    }
    return isMoving;
  }

  #settle() {
    this.#measure();
    const { shown } = this.network;
    for (const peer of shown) [peer.x, peer.y] = this.#at(peer.angle, peer.far);
    for (const peer of shown) peer.curve = peer.parent && peer.isOnline ? this.#curve(peer) : null;
    drawBackground(this.#background.getContext("2d"), this);
  }

  // --- one frame

  #draw(now) {
    this.#isFrameRequested = false;
    if (!this.width) return;
    if (this.#isMoving || this.#isStale) {
      this.#isStale = false;
      if (this.#isMoving) this.#isMoving = this.#step();
      this.#settle();
    }
    const { ctx, width, height } = this;
    ctx.clearRect(0, 0, width, height);
    ctx.drawImage(this.#background, 0, 0, width, height);
    ctx.lineCap = "round";
    const focus = this.hovered ?? this.selected;
    if (focus?.curve) this.#drawPath(focus);
    const waves = this.waves.step(now, reducedMotion.matches);
    const thick = this.network.shown.length > 300 ? 1.2 : 2.2;
    stroke(ctx, this.colours.wave, thick, () => waves.forEach(wave => wave.draw(ctx)));
    const isGlowing = this.#drawGlow(now);
    this.#drawMe();
    if (focus) stroke(ctx, this.colours.ink, 1.5, () => disc(ctx, focus, this.radius + 4));
    writeEmphasised(ctx, this, focus, waves);
    if (this.#isMoving || waves.length || isGlowing) this.requestFrame();
  }

  /** Highlight the tree path to a peer, and its non-tree links. */
  #drawPath(focus) {
    const { ctx, centre } = this;
    ctx.setLineDash([2, 4]);
    stroke(ctx, this.colours.soft, 1, () => {
      for (const { to, tree } of focus.links) {
        if (tree || !to.isOnline) continue;
        ctx.moveTo(focus.x, focus.y);
        ctx.quadraticCurveTo((focus.x + to.x + centre[0]) / 3, (focus.y + to.y + centre[1]) / 3, to.x, to.y);
      }
    });
    ctx.setLineDash([]);
    stroke(ctx, this.colours.ink, 1.6, () => {
      for (let peer = focus; peer.curve; peer = peer.parent) trace(ctx, peer.curve);
    });
  }

  /** Highlight the peers that have just received a message, and return whether there are any. */
  #drawGlow(now) {
    const { ctx, radius } = this;
    const shades = Array.from({ length: SHADES }, () => []);
    for (const peer of this.network.shown) {
      const age = (now - peer.litAt) / GLOW_DURATION;
      if (age < 1) shades[Math.max(0, Math.floor(age * SHADES))].push(peer);
    }
    ctx.fillStyle = this.colours.wave;
    shades.forEach((peers, shade) => {
      if (!peers.length) return;
      ctx.globalAlpha = 1 - shade / SHADES;
      ctx.beginPath();
      for (const peer of peers) disc(ctx, peer, radius * (1.45 - (0.4 * shade) / SHADES));
      ctx.fill();
    });
    ctx.globalAlpha = 1;
    return shades.some(peers => peers.length);
  }

  #drawMe() {
    const { ctx, radius, colours, network } = this;
    ctx.fillStyle = colours.ink;
    ctx.beginPath();
    disc(ctx, network.me, Math.max(radius * 1.5, 5.5));
    ctx.fill();
    stroke(ctx, colours.bg, 2, () => disc(ctx, network.me, Math.max(radius * 0.7, 2.5)));
  }
}
