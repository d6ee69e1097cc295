/** Four charts of the last hour. */

import { make, formatApproximate, formatLatency, formatInteger } from "./words.js";

const SERIES = [
  ["messages", "messages per second", formatApproximate],
  ["farthest", "broadcast latency", formatLatency],
  ["peers", "peers", formatInteger],
  ["behind", "bundles behind", formatInteger],
];

export class Charts {
  #figures = null;

  constructor(box) {
    this.charts = SERIES.map(([name, title, format]) => {
      const [value, canvas] = [make("b", "", "–"), make("canvas")];
      canvas.setAttribute("aria-hidden", "true");
      box.append(make("div", "", make("small", "", title), value, canvas));
      return { name, format, value, canvas };
    });
    new ResizeObserver(() => this.#draw()).observe(box);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.#draw());
  }

  /** Apply the response to `GET /api/figures`. */
  show(figures) {
    this.#figures = figures;
    this.#draw();
  }

  #draw() {
    if (!this.#figures) return;
    for (const { name, format, value, canvas } of this.charts) {
      const values = this.#figures[name];
      const last = values.findLast(each => each !== null);
      value.textContent = last === undefined ? "–" : format(last);
      drawCurve(canvas, values);
    }
  }
}

/** Draw an area chart, with gaps for missing values. */
function drawCurve(canvas, values) {
  const { width, height } = canvas.getBoundingClientRect();
  const scale = devicePixelRatio || 1;
  const ctx = canvas.getContext("2d");
  canvas.width = width * scale;
  canvas.height = height * scale;
  ctx.scale(scale, scale);
  const style = getComputedStyle(canvas);
  const top = Math.max(...values.map(value => value ?? 0)) * 1.15 || 1;
  const x = index => (index / Math.max(1, values.length - 1)) * (width - 4) + 1;
  const y = value => height - 2 - (value / top) * (height - 6);
  ctx.strokeStyle = ctx.fillStyle = style.getPropertyValue("color");
  ctx.lineWidth = 1.4;
  ctx.lineJoin = "round";
  const runs = [[]];
  for (const [index, value] of values.entries()) {
    if (value === null) runs.push([]);
    else runs.at(-1).push([x(index), y(value)]);
  }
  for (const run of runs) if (run.length) drawRun(ctx, run, height);
  if (runs.at(-1).length) {
    ctx.beginPath();
    ctx.arc(...runs.at(-1).at(-1), 2.2, 0, 7);
    ctx.fill();
  }
}

function drawRun(ctx, run, height) {
  ctx.beginPath();
  for (const [x, y] of run) ctx.lineTo(x, y);
  ctx.stroke();
  ctx.lineTo(run.at(-1)[0], height);
  ctx.lineTo(run[0][0], height);
  ctx.globalAlpha = 0.12;
  ctx.fill();
  ctx.globalAlpha = 1;
}
