// The CPU and memory that a job's running tasks use, against what each has requested.

import { card, muted } from "../../components/basics.js";
import { share } from "../../components/charts.js";
import { lineChart } from "../../components/line-chart.js";
import { h } from "../../lib/dom.js";
import { amount, number, percent } from "../../lib/format.js";
import { live, liveJson } from "../../lib/live.js";
import { instanceName } from "../../lib/task-names.js";
import { sampleAgents, useOf } from "../../lib/usage.js";

/** Each task has a colour of its own. */
const TASKS_MAX = 8;
const INTERVAL_MS = 2000;
const KEPT_MS = 300_000;
const SELECTION_INTERVAL_MS = 10_000;

/** @typedef {{timeMs: number, tasks: Map<string, import("../../lib/usage.js").Use>}} Reading */
/**
 * @typedef {{agents: Map<string, import("../../lib/usage.js").Sample>, readings: Reading[]}}
 * History
 */

/** @param {JobDetail} job @param {Page<Run>} page the tasks that the table shows */
function runningTasks({ id }, page) {
  const query = { id, state: "running", limit: TASKS_MAX };
  const options = { name: "measured", isOptional: true, intervalMs: SELECTION_INTERVAL_MS };
  /** @type {Page<Run> | undefined} */
  const found =
    page.rows.length === page.total ? page : liveJson("console/jobs", query, options).data;
  const runs = (found?.rows ?? []).map((run) => (run.state === "running" ? run : run.replaces));
  const running = runs.filter((run) => run !== undefined);
  return running.sort((a, b) => a.index - b.index).slice(0, TASKS_MAX);
}

/**
 * @param {JobDetail} job
 * @param {Run[]} runs
 * @param {AbortSignal} signal
 * @param {History} [history]
 */
async function measure({ framework_id }, runs, signal, history) {
  const agentIds = new Set(runs.flatMap(({ agent }) => agent?.id ?? []));
  const agents = await sampleAgents([...agentIds], signal, history?.agents);
  /** @type {Reading} */
  const reading = { timeMs: Date.now(), tasks: new Map() };
  for (const { id = "", agent } of runs) {
    const [now, before] = [agents, history?.agents].map((samples) =>
      samples
        ?.get(agent?.id ?? "")
        ?.containers.find((it) => it.framework_id === framework_id && it.executor_id === id),
    );
    if (now?.statistics) reading.tasks.set(id, useOf(now.statistics, before?.statistics));
  }
  const recent = history?.readings.filter(({ timeMs }) => reading.timeMs - timeMs < KEPT_MS);
  return { agents, readings: [...(recent ?? []), reading] };
}

/**
 * @param {JobDetail} job
 * @param {Run[]} runs
 * @param {Reading[]} readings
 * @param {"cpus" | "mem"} name
 */
function chart({ spec }, runs, readings, name) {
  // The agent measures a task together with its sidecars.
  const limit = [spec, ...(spec.sidecars ?? [])].reduce((total, it) => total + it[name], 0);
  const series = runs.map(({ id = "" }, position) => ({
    tone: runs.length > 1 ? `series-${position}` : undefined,
    points: readings.flatMap(({ timeMs, tasks }) => {
      const value = tasks.get(id)?.[name];
      return value === undefined ? [] : { timeMs, value };
    }),
  }));
  const latest = [...(readings.at(-1)?.tasks.values() ?? [])].flatMap((use) => use[name] ?? []);
  const most = Math.max(...latest);
  const caption = [
    latest.length > 1 && muted("up to "),
    latest.length > 0 ? `${amount(name, most)} (${percent(share(most, limit))})` : "…",
    muted(` of ${amount(name, limit)} requested`),
  ];
  return lineChart(name, series, { limit, caption });
}

/** @param {JobDetail} job @param {Run[]} runs */
function key({ name, tasks }, runs) {
  const entry = (/** @type {Run} */ { index }, /** @type {number} */ position) =>
    h(
      "span",
      null,
      h("i.dot", { class: runs.length > 1 ? `series-${position}` : "used" }),
      instanceName(name, index),
    );
  return h(
    "div.legend",
    null,
    runs.map(entry),
    h("span", null, h("i.limit"), "request of one task"),
    tasks.running > runs.length &&
      h("span", null, `${runs.length} of ${number(tasks.running)} running tasks`),
  );
}

/** @param {JobDetail} job @param {Page<Run>} page */
export function jobUsageCard(job, page) {
  const runs = job.tasks.running > 0 ? runningTasks(job, page) : [];
  if (runs.length === 0) return null;
  /** @type {import("../../lib/live.js").Live<History>} */
  const { data, error } = live("usage", "", (signal, known) => measure(job, runs, signal, known), {
    isOptional: true,
    isResumable: true,
    intervalMs: INTERVAL_MS,
  });
  const readings = data?.readings ?? [];
  const isMissing = readings.at(-1)?.tasks.size === 0;
  const problem = error?.message ?? (isMissing && "The agents report no task that you may see");
  return card(
    "Actual use",
    [
      (data || !error) && [
        h(
          "div.charts",
          null,
          chart(job, runs, readings, "cpus"),
          chart(job, runs, readings, "mem"),
        ),
        h("footer.pager", null, key(job, runs)),
      ],
      problem && h("footer.pager", null, muted(`No measurements: ${problem}`)),
    ],
    muted("measured while this tab is open"),
  );
}
