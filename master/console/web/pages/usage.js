// Who has resources now, and the resource hours of jobs by day and by user.

import { card, code, empty, loaded, muted, pageHeader } from "../components/basics.js";
import { table } from "../components/table.js";
import { now } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { currentRoute, hrefWith } from "../lib/router.js";
import { hasTeams, selectedTeam } from "../lib/teams.js";
import { nowCard } from "./usage/now.js";

const DAY_MS = 86_400_000;
const RANGES = [7, 30, 90, 365];
const INTERVAL_MS = 10_000;
const USERS_MAX = 100;

/**
 * @typedef {object} Resource
 * @property {string} title
 * @property {(row: UsageRow) => number} allocated
 * @property {(row: UsageRow) => number} unmeasured
 * @property {(row: UsageRow) => number | null} used
 */

/** @type {Resource[]} */
const RESOURCES = [
  {
    title: "CPU hours",
    allocated: (it) => it.cpu_hours_allocated,
    unmeasured: (it) => it.cpu_hours_unmeasured,
    used: (it) => it.cpu_hours_used,
  },
  {
    title: "Memory GiB hours",
    allocated: (it) => it.mem_gib_hours_allocated,
    unmeasured: (it) => it.mem_gib_hours_unmeasured,
    used: (it) => it.mem_gib_hours_used,
  },
  {
    title: "GPU hours",
    allocated: (it) => it.gpu_hours_allocated,
    unmeasured: (it) => it.gpu_hours_unmeasured ?? it.gpu_hours_allocated,
    used: (it) => it.gpu_hours_used ?? null,
  },
];

/** @param {number | null} value */
function hours(value) {
  if (value === null) return "unknown";
  return value > 0 && value < 0.005 ? "<0.01" : number(value);
}

/** @param {number} timeMs */
const dayOf = (timeMs) => new Date(timeMs).toISOString().slice(0, 10);

/** One bar for each day. @param {Resource} resource @param {UsageReport} report */
function plot({ title, allocated, unmeasured, used }, { from, to, rows }) {
  const position = (day = "") => (Date.parse(day) - Date.parse(from)) / DAY_MS;
  const total = (/** @type {Resource["used"]} */ of) =>
    rows.some((it) => of(it) !== null) ? rows.reduce((sum, it) => sum + (of(it) ?? 0), 0) : null;
  const top = Math.max(...rows.map((it) => Math.max(allocated(it), used(it) ?? 0)));
  if (top === 0) return null;
  const bars = (/** @type {UsageRow} */ row) => {
    const bar = (/** @type {string} */ kind, /** @type {number} */ value) => {
      const height = (100 * value) / top;
      const x = position(row.day) + 0.1;
      return h("rect", { class: kind, x, width: 0.8, y: 100 - height, height });
    };
    return h(
      "g",
      null,
      h("title", null, `${row.day}: ${hours(allocated(row))} allocated, use ${hours(used(row))}`),
      bar("unmeasured", allocated(row)),
      bar("allocated", allocated(row) - unmeasured(row)),
      bar("used", used(row) ?? 0),
    );
  };
  const summary = `${hours(total(allocated))} allocated, use ${hours(total(used))}`;
  return h(
    "figure.chart",
    null,
    h("figcaption", null, h("strong", null, title), h("div.muted", null, summary)),
    h("small", null, `${top.toLocaleString("en-US", { maximumSignificantDigits: 3 })} a day`),
    h(
      "svg",
      {
        viewBox: `0 0 ${position(to) + 1} 100`,
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": `${title} by day: ${summary}`,
      },
      [0, 50].map((y) => h("line", { x1: 0, x2: position(to) + 1, y1: y, y2: y })),
      rows.map(bars),
    ),
    h("div.spread", null, h("small", null, from), h("small", null, to)),
  );
}

/** @param {UsageReport} report */
function plots(report) {
  if (report.rows.length === 0) return empty("No usage", "No job has run on these days.");
  const kinds = [
    ["used", "used"],
    ["allocated", "allocated and measured"],
    ["unmeasured", "allocated, use unknown: running and lost tasks"],
  ];
  const key = kinds.map(([kind, text]) => h("span", null, h("i.dot", { class: kind }), text));
  const figures = RESOURCES.map((it) => plot(it, report));
  return [h("div.charts", null, figures), h("div.padded.legend", null, key)];
}

/** @param {UsageReport} report */
function users({ rows }) {
  /** @returns {import("../components/table.js").Column<UsageRow>} */
  const column = (/** @type {string} */ title, /** @type {Resource["used"]} */ of) => ({
    title,
    kind: "number",
    cell: (it) => hours(of(it)),
  });
  const [cpus, mem, gpus] = RESOURCES;
  const isShown = () => rows.some((it) => it.gpu_hours_allocated > 0);
  const sorted = rows.toSorted((a, b) => b.cpu_hours_allocated - a.cpu_hours_allocated);
  const shown = table(
    [
      { title: "User", kind: "wrap", cell: (it) => it.user || muted("merged users") },
      { title: "Team", kind: "label", cell: (it) => it.team, isShown: hasTeams },
      column("Attempts", (it) => it.attempts),
      column(cpus.title, cpus.allocated),
      column("CPU used", cpus.used),
      column("CPU unmeasured", cpus.unmeasured),
      column(mem.title, mem.allocated),
      column("Memory used", mem.used),
      column(gpus.title, gpus.allocated),
      { ...column("GPU used", gpus.used), isShown },
      { ...column("GPU memory used", (it) => it.gpu_mem_gib_hours_used ?? null), isShown },
    ],
    sorted.slice(0, USERS_MAX),
  );
  const more = rows.length > USERS_MAX && `These are the first ${USERS_MAX} of ${rows.length}. `;
  const note = muted(more, code("caprock usage -o csv"), " exports all rows.");
  return [shown, h("footer.pager", null, note)];
}

/** @returns {View} */
export function usagePage() {
  const days = RANGES.find((it) => String(it) === currentRoute().query.days) ?? 30;
  const range = { from: dayOf(now() - (days - 1) * DAY_MS), team: selectedTeam() };
  /** @returns {import("../lib/live.js").Live<UsageReport>} */
  const report = (/** @type {string} */ by) =>
    liveJson("usage", { ...range, by }, { name: by, intervalMs: INTERVAL_MS });
  const chip = (/** @type {number} */ it) =>
    h(
      "a.chip",
      { href: hrefWith({ days: it }), "aria-current": it === days && "true" },
      `${it} days`,
    );
  const byUser = report("team,user");
  const body = [
    pageHeader("Usage", {
      subtitle:
        "Who has resources now, and what the jobs that you may see have used. Days are in UTC.",
    }),
    nowCard(),
    card("By day", loaded(report("day"), plots), h("div.chips", null, RANGES.map(chip))),
    byUser.data?.rows.length !== 0 && card("By user", loaded(byUser, users)),
  ];
  return { title: "Usage", body };
}
