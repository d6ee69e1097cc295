/** Mouse, touch and keyboard input for the network graph. */

const HIT_RADIUS = 18; // px
const MAX_ZOOM = 12;

export class GraphInput {
  #drag = null;
  #pointers = new Map(); // the latest event of each active pointer

  constructor(graph, select) {
    Object.assign(this, { graph, select, canvas: graph.canvas });
    const on = (name, call, options) => this.canvas.addEventListener(name, event => call.call(this, event), options);
    on("pointerdown", this.#press);
    on("pointermove", this.#move);
    on("pointerup", this.#release);
    on("pointercancel", this.#release);
    on("pointerleave", () => this.#point(null));
    on("dblclick", event => this.#zoom(graph.view.zoom > 1 ? 0 : 3, event)); // a double tap toggles the zoom
    on("wheel", this.#wheel, { passive: false });
    on("keydown", this.#key);
  }

  #spot(event) {
    const box = this.canvas.getBoundingClientRect();
    return [event.clientX - box.left, event.clientY - box.top];
  }

  #near(event) {
    const [x, y] = this.#spot(event);
    const far = peer => (peer.x - x) ** 2 + (peer.y - y) ** 2;
    const nearer = (best, peer) => (far(peer) < far(best) ? peer : best);
    const nearest = this.graph.network.shown.reduce(nearer, { x: x + HIT_RADIUS, y });
    return nearest.id ? nearest : null;
  }

  #point(peer) {
    if (peer === this.graph.hovered) return;
    this.graph.hovered = peer;
    this.canvas.style.cursor = peer ? "pointer" : "default";
    this.graph.requestFrame();
  }

  #press(event) {
    const { view } = this.graph;
    this.#pointers.set(event.pointerId, event);
    this.#drag = { x: event.clientX - view.x, y: event.clientY - view.y, isMoved: this.#pointers.size > 1 };
    this.canvas.setPointerCapture(event.pointerId);
  }

  #move(event) {
    const { view } = this.graph;
    if (this.#pointers.size === 2 && this.#pointers.has(event.pointerId)) return this.#pinch(event);
    if (!this.#drag || view.zoom === 1) return this.#point(this.#near(event));
    const [x, y] = [event.clientX - this.#drag.x, event.clientY - this.#drag.y];
    this.#drag.isMoved ||= Math.hypot(x - view.x, y - view.y) > 4;
    if (this.#drag.isMoved) this.graph.setView({ ...view, x, y });
  }

  /** Zoom with a pinch gesture, centred on the stationary finger. */
  #pinch(event) {
    const other = [...this.#pointers.values()].find(({ pointerId }) => pointerId !== event.pointerId);
    const apart = finger => Math.max(10, Math.hypot(finger.clientX - other.clientX, finger.clientY - other.clientY));
    this.#zoom(apart(event) / apart(this.#pointers.get(event.pointerId)), other);
    this.#pointers.set(event.pointerId, event);
  }

  #release(event) {
    this.#pointers.delete(event.pointerId);
    if (this.#drag && !this.#drag.isMoved && event.type === "pointerup") this.select(this.#near(event));
    this.#drag = null;
  }

  #wheel(event) {
    event.preventDefault();
    this.#zoom(Math.exp(-event.deltaY / 400), event);
  }

  /** Zoom by the factor `times`, around the pointer or else the centre. */
  #zoom(times, event) {
    const { graph, canvas } = this;
    const { view, width, height } = graph;
    const zoom = Math.max(1, Math.min(MAX_ZOOM, view.zoom * times));
    const [x, y] = event ? this.#spot(event) : [width / 2, height / 2];
    const [across, down] = [x - width / 2, y - height / 2];
    const part = zoom / view.zoom;
    const moved = { x: across - (across - view.x) * part, y: down - (down - view.y) * part, zoom };
    graph.setView(zoom === 1 ? { x: 0, y: 0, zoom } : moved);
    canvas.style.touchAction = zoom > 1 ? "none" : "pan-y";
  }

  /** Navigate the tree with the arrow keys: up to the parent, down to the first child, left and right to siblings. */
  #key(event) {
    const { graph } = this;
    const from = graph.selected ?? graph.network.me;
    const siblings = from.parent?.children ?? [from];
    const sibling = by => siblings[(siblings.indexOf(from) + by + siblings.length) % siblings.length];
    const steps = {
      ArrowUp: () => from.parent ?? from,
      ArrowDown: () => from.children[0] ?? from,
      ArrowLeft: () => sibling(-1),
      ArrowRight: () => sibling(1),
      Enter: () => from,
    };
    if (event.key === "Escape" && !graph.selected) this.#zoom(0);
    else if (steps[event.key]) this.select(steps[event.key]());
    else if (event.key === "+" || event.key === "=") this.#zoom(1.5);
    else if (event.key === "-") this.#zoom(1 / 1.5);
    else return;
    event.preventDefault();
  }
}
