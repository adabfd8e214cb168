// The use of a resource over time, against a limit.

import { h } from "../lib/dom.js";
import { amount, duration, resourceName } from "../lib/format.js";

/** The time axis covers at least this, so that the first samples do not fill it. */
const SPAN_MIN_MS = 30_000;
const HEADROOM = 1.04;

/** @typedef {{timeMs: number, value: number}} Point */

/**
 * @param {string} name of the resource
 * @param {{points: Point[], tone?: string}[]} series
 * @param {object} options
 * @param {number} options.limit
 * @param {Child} options.caption
 * @param {boolean} [options.mayZoom] leaves out the limit if the lines would otherwise be flat
 */
export function lineChart(name, series, { limit, caption, mayZoom }) {
  const all = series.flatMap(({ points }) => points);
  const peak = Math.max(name === "cpus" ? 0.05 : 1, ...all.map(({ value }) => value));
  const scale = mayZoom && peak * 4 < limit ? peak * 2 : Math.max(limit, peak);
  const times = all.map(({ timeMs }) => timeMs);
  const end = Math.max(0, ...times);
  const spanMs = Math.max(SPAN_MIN_MS, end - Math.min(end, ...times));
  const x = (/** @type {number} */ timeMs) => 100 - ((end - timeMs) / spanMs) * 100;
  const y = (/** @type {number} */ value) => 100 - (value / (scale * HEADROOM)) * 100;
  const level = (/** @type {number} */ value, kind = "") =>
    h("line", { class: kind, x1: 0, x2: 100, y1: y(value), y2: y(value) });
  const curve = (/** @type {(typeof series)[0]} */ { points, tone = "used" }) => {
    const path = points.map(({ timeMs, value }) => `${x(timeMs)},${y(value)}`).join(" ");
    const [from, to] = [points[0], points[points.length - 1]].map(({ timeMs }) => x(timeMs));
    return h(
      "g",
      { class: tone },
      series.length === 1 && h("polygon", { points: `${from},100 ${path} ${to},100` }),
      h("polyline", { points: path }),
    );
  };
  return h(
    "figure.chart.lines",
    { "aria-label": resourceName(name) },
    h("figcaption.spread", null, h("strong", null, resourceName(name)), h("span", null, caption)),
    h("small", null, amount(name, scale)),
    h(
      "svg",
      { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
      scale !== limit && level(scale),
      level(scale / 2),
      limit <= scale && level(limit, "limit"),
      series.filter(({ points }) => points.length > 1).map(curve),
    ),
    h("div.spread", null, h("small", null, `${duration(spanMs)} ago`), h("small", null, "now")),
  );
}
