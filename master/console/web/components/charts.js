// Bars, and the charts of the containers on an agent.

import { h } from "../lib/dom.js";
import { amount, number, percent, resourceName } from "../lib/format.js";
import { live } from "../lib/live.js";
import { extendHistory } from "../lib/usage.js";
import { card, empty, loaded, muted, ordered, toneOf } from "./basics.js";
import { lineChart } from "./line-chart.js";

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

/**
 * @param {"cpus" | "mem"} name
 * @param {import("../lib/usage.js").Sample[]} samples
 * @param {number} limit
 * @param {string} limitName
 */
function usageChart(name, samples, limit, limitName) {
  const points = samples.flatMap(({ timeMs, [name]: value }) =>
    value === undefined ? [] : { timeMs, value },
  );
  const latest = points.at(-1);
  const caption = [
    latest ? amount(name, latest.value) : "…",
    muted(` of ${amount(name, limit)} ${limitName}`),
  ];
  return lineChart(name, [{ points }], { limit, caption, mayZoom: true });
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
      usageChart("cpus", samples, limits.cpus, limitName),
      usageChart("mem", samples, limits.mem, limitName),
    );
  });
  return card("Actual use", charts, muted("measured while this page is open"));
}
