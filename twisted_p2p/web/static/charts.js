/** Four charts of the last hour. The Files tab replaces two of them with the file traffic. */

import { make, formatApproximate, formatDuration, formatLatency, formatInteger, formatSize } from "./words.js";

const formatRate = rate => `${formatSize(Math.round(rate))}/s`;

/** For each chart: the series, the title, the format, and the lowest limit of the vertical axis. */
const SERIES = [
  ["down", "file download", formatRate, 1000],
  ["up", "file upload", formatRate, 1000],
  ["messages", "messages per second", formatApproximate, 1],
  ["farthest", "broadcast latency", formatLatency, 0.001],
  ["peers", "peers", formatInteger, 1],
  ["behind", "messages behind, at least", formatInteger, 1],
];

export class Charts {
  #figures = null;

  constructor(box) {
    this.charts = SERIES.map(([name, title, format, least]) => {
      const [value, canvas] = [make("b", "", "–"), make("canvas")];
      const [top, start] = [make("span"), make("span")];
      canvas.setAttribute("aria-hidden", "true");
      const yAxis = make("div", "y-axis", top, make("span", "", "0"));
      const xAxis = make("div", "x-axis", start, make("span", "", "now"));
      const caption = make("figcaption", "", make("small", "", title), value);
      box.append(make("figure", `chart-${name}`, caption, yAxis, canvas, xAxis));
      return { name, format, least, value, canvas, top, start };
    });
    const observer = new ResizeObserver(() => this.#draw());
    for (const figure of box.children) observer.observe(figure);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.#draw());
  }

  /** Apply the response to `GET /api/figures`. */
  show(figures) {
    this.#figures = figures;
    this.#draw();
  }

  #draw() {
    if (!this.#figures) return;
    for (const { name, format, least, value, canvas, top, start } of this.charts) {
      const values = this.#figures[name];
      const last = values.findLast(each => each !== null);
      value.textContent = last === undefined ? "–" : format(last);
      const limit = axisLimit(Math.max(...values.map(each => each ?? 0)), least);
      top.textContent = format(limit);
      start.textContent = `${formatDuration(Math.max(1, values.length - 1) * this.#figures.every)} ago`;
      drawCurve(canvas, values, limit);
    }
  }
}

/** Return the lowest round number (1, 2 or 5 times a power of ten) that is at least `highest` and `least`. */
function axisLimit(highest, least) {
  const power = 10 ** Math.floor(Math.log10(Math.max(highest, least)));
  return [1, 2, 5, 10].map(factor => factor * power).find(limit => limit >= highest);
}

/** Draw an area chart from 0 to `top`, with gaps for missing values. */
function drawCurve(canvas, values, top) {
  const { width, height } = canvas.getBoundingClientRect();
  const scale = devicePixelRatio || 1;
  const ctx = canvas.getContext("2d");
  canvas.width = width * scale;
  canvas.height = height * scale;
  ctx.scale(scale, scale);
  const style = getComputedStyle(canvas);
  const x = index => (1 - (values.length - 1 - index) / Math.max(1, values.length - 1)) * (width - 3);
  const y = value => height - 1 - (value / top) * (height - 4);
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
