// Bars and line charts.

import { h } from "../lib/dom.js";
import { amount, number, percent, resourceName } from "../lib/format.js";
import { live } from "../lib/live.js";
import { extendHistory } from "../lib/usage.js";
import { card, empty, loaded, muted, ordered, toneOf } from "./basics.js";

/** @param {number} part @param {number} whole */
export const share = (part, whole) => (whole > 0 ? part / whole : 0);

/** @param {number} fraction */
export const width = (fraction) => ({ width: `${Math.min(fraction, 1) * 100}%` });

/** A table cell with the allocated part of a resource. @param {string} name @param {number} part @param {number} whole */
export function meter(name, part, whole) {
  const fraction = share(part, whole);
  return h(
    "div.meter",
    { title: percent(fraction) },
    h("span", null, amount(name, part), muted(` / ${amount(name, whole)}`)),
    h(
      "div.bar",
      null,
      h("i", { class: fraction >= 0.9 ? "warning" : "info", style: width(fraction) }),
    ),
  );
}

/** One bar that is divided by state. @param {Counts} counts */
export function stateBar(counts) {
  const parts = ordered(counts).map(([state, count]) =>
    h("i", { class: toneOf(state), style: { flex: count }, title: `${number(count)} ${state}` }),
  );
  return h("div.bar.divided", null, parts);
}

/** @param {Counts} counts @param {(state: string) => string} [hrefOf] */
export function legend(counts, hrefOf) {
  const entries = ordered(counts).map(([state, count]) =>
    h(
      hrefOf ? "a" : "span",
      { key: state, href: hrefOf?.(state) },
      h("i.dot", { class: toneOf(state) }),
      `${number(count)} ${state}`,
    ),
  );
  return h("div.legend", null, entries);
}

/**
 * The allocated and the actually used part of a resource.
 * @param {string} name
 * @param {{total: number, allocated: number, used?: number}} amounts
 */
export function capacityBar(name, { total, allocated, used }) {
  const describe = (/** @type {number} */ part, /** @type {string} */ word) =>
    `${amount(name, part)} ${word} (${percent(share(part, total))})`;
  return h(
    "div.capacity",
    null,
    h(
      "div.spread",
      null,
      h("strong", null, resourceName(name)),
      muted(`${amount(name, total)} total`),
    ),
    h(
      "div.bar.thick",
      null,
      h("i.allocated", { style: width(share(allocated, total)) }),
      h("i.used", { style: width(share(used ?? 0, total)) }),
    ),
    h(
      "div.legend",
      null,
      h("span", null, h("i.dot.allocated"), describe(allocated, "allocated")),
      used !== undefined && h("span", null, h("i.dot.used"), describe(used, "in use")),
    ),
  );
}

/** @param {string} name @param {number[]} values @param {number} limit @param {string} limitName */
function lineChart(name, values, limit, limitName) {
  // If usage is far below the limit, use a smaller scale so that the line is not flat.
  const peak = Math.max(name === "cpus" ? 0.05 : 1, ...values);
  const scale = peak * 4 < limit ? peak * 2 : Math.max(limit, peak);
  const top = scale * 1.04;
  const y = (/** @type {number} */ value) => 100 - (value / top) * 100;
  const step = 100 / Math.max(values.length - 1, 1);
  const points = values.map((value, index) => `${index * step},${y(value)}`).join(" ");
  const latest = values.at(-1);
  return h(
    "figure.chart",
    null,
    h(
      "figcaption.spread",
      null,
      h("strong", null, resourceName(name)),
      h(
        "span",
        null,
        latest === undefined ? "…" : amount(name, latest),
        muted(` of ${amount(name, limit)} ${limitName}`),
      ),
    ),
    h("small", null, amount(name, scale)),
    h(
      "svg",
      { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
      [scale, scale / 2].map((level) => h("line", { x1: 0, x2: 100, y1: y(level), y2: y(level) })),
      values.length > 1 && [
        h("polygon", { points: `0,100 ${points} 100,100` }),
        h("polyline", { points }),
      ],
    ),
  );
}

/**
 * Live charts of the containers on an agent.
 * @param {string} agentId
 * @param {Amounts} limits
 * @param {string} limitName
 * @param {(container: Container) => boolean} [isWanted]
 */
export function usageCard(agentId, limits, limitName, isWanted) {
  /** @type {import("../lib/live.js").Live<import("../lib/usage.js").Sample[]>} */
  const history = live(
    "usage",
    agentId,
    (signal, previous) => extendHistory(agentId, signal, previous ?? [], isWanted),
    { isOptional: true, intervalMs: 2000 },
  );
  const charts = loaded(history, (samples) => {
    if (samples.at(-1)?.containers.length === 0) {
      return empty("No measurements", "The agent reports no running container that you may see.");
    }
    return h(
      "div.charts",
      null,
      lineChart(
        "cpus",
        samples.flatMap((it) => it.cpus ?? []),
        limits.cpus,
        limitName,
      ),
      lineChart(
        "mem",
        samples.map((it) => it.mem),
        limits.mem,
        limitName,
      ),
    );
  });
  return card("Actual use", charts, muted("measured while this page is open"));
}
