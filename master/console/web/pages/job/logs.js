// The output of a job's tasks in one log, as `caprock job logs --follow` prints it.

import { whyNot } from "../../components/access.js";
import { button, empty, loaded, muted, notice } from "../../components/basics.js";
import { following, screenText } from "../../components/output.js";
import { pager, searchField, stateFilter } from "../../components/table.js";
import { PALETTE } from "../../lib/ansi.js";
import { ApiError, messageOf } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { live, liveJson } from "../../lib/live.js";
import { MergedLog } from "../../lib/merged-log.js";
import { currentRoute, hrefWith } from "../../lib/router.js";
import { followLog, logSource, savedLog } from "../../lib/sandbox.js";
import { instanceName } from "../../lib/task-names.js";
import { teamOf } from "../../lib/teams.js";

/** Each task costs two requests in every interval. */
const TASKS_MAX = 10;
const INTERVAL_MS = 1000;
/** A silent agent must not delay the output of the other tasks for long. */
const READ_TIMEOUT_MS = 5000;
const RETRY_MS = 5000;
const NAME_CHARS_MAX = 24;
const VALUE_CHARS_MAX = 24;
const COLOURS = [4, 2, 3, 5, 6, 9, 12, 10, 11, 13].map((index) => PALETTE[index]);
const REMEDY = "Use caprock job logs.";

/**
 * One output of one attempt.
 * @typedef {object} Stream
 * @property {string} task its name
 * @property {import("../../lib/sandbox.js").Source} source
 * @property {import("../../lib/ansi.js").Span} prefix
 * @property {boolean} hasStarted
 * @property {boolean} hasEnded
 */
/**
 * @typedef {{log?: import("../../lib/sandbox.js").Log, isDone?: boolean, isDenied?: boolean,
 * problem?: string, retryAt?: number}} Progress
 */
/** @typedef {{merged: MergedLog, readers: Map<string, Stream & Progress>}} Logs */

/** @param {JobDetail} job @param {Run[]} runs @param {Route["query"]} query @returns {Stream[]} */
function streamsOf(job, runs, { stream, sidecar, previous }) {
  const names = stream === "stdout" || stream === "stderr" ? [stream] : ["stdout", "stderr"];
  const short = job.name.length > NAME_CHARS_MAX ? "task" : job.name;
  /** @param {Run} run */
  const nameOf = ({ index, value }) =>
    instanceName(short, index) + (value === undefined ? "" : ` ${value.slice(0, VALUE_CHARS_MAX)}`);
  const width = Math.max(...runs.map((run) => nameOf(run).length));
  return runs.flatMap((run) => {
    const attempts = previous ? [run.attempts?.at(-1)] : [run.replaces, run];
    return attempts.flatMap((attempt) => {
      if (!attempt?.id || !attempt.agent) return [];
      const { id, agent, has_sidecars, started_at, ended_at } = attempt;
      // During an update, two tasks have the same index.
      const version = job.kind === "service" && ` v${versionOf(job, attempt)}`;
      const label = nameOf(run).padEnd(width) + (version || "");
      const style = { color: COLOURS[run.index % COLOURS.length], classes: [] };
      return names.map((name) => ({
        task: instanceName(job.name, run.index),
        source: {
          ...logSource(job.framework_id, { id, agent, has_sidecars }, name, sidecar),
          saved: ended_at && !sidecar ? savedLog(job, id, name) : undefined,
        },
        prefix: { text: `${label}${names.length > 1 ? ` ${name}` : ""} │ `, style },
        hasStarted: Boolean(started_at),
        hasEnded: Boolean(ended_at),
      }));
    });
  });
}

/**
 * A run without a live task has no version.
 * @param {JobDetail} job
 * @param {Run | Attempt} attempt
 */
const versionOf = (job, { id, version }) =>
  version ?? job.timeline?.find((it) => it.id === id)?.version ?? job.version;

/** @param {Stream & Progress} reader @param {string} search @param {AbortSignal} signal */
async function read(reader, search, signal) {
  const { source, hasStarted, hasEnded } = reader;
  const timeout = AbortSignal.any([signal, AbortSignal.timeout(READ_TIMEOUT_MS)]);
  try {
    const before = reader.log?.offset ?? 0;
    reader.log = await followLog(source, timeout, reader.log, search);
    // A read that has returned output may have stopped at the end of a rotated file.
    Object.assign(reader, { isDone: hasEnded && reader.log.offset === before, problem: undefined });
  } catch (error) {
    const status = error instanceof ApiError ? error.status : 0;
    reader.isDenied = status === 403;
    reader.isDone = reader.isDenied || (status === 404 && hasEnded);
    if (status !== 404) reader.retryAt = Date.now() + RETRY_MS;
    // A task that has not started may have no sandbox.
    const missing = hasStarted ? "The agent has no such log" : undefined;
    reader.problem = status === 404 ? missing : messageOf(error);
  }
}

/**
 * @param {Stream[]} streams
 * @param {string} search
 * @param {AbortSignal} signal
 * @param {Logs} [known]
 * @returns {Promise<Logs>}
 */
async function readAll(streams, search, signal, known) {
  const { merged, readers } = known ?? { merged: new MergedLog(), readers: new Map() };
  const current = new Map(streams.map((stream) => [stream.source.path, stream]));
  // The log shows the same attempts as it would after a reload.
  for (const [path, { log }] of readers) {
    if (current.has(path)) continue;
    if (log) merged.drop(log.screen);
    readers.delete(path);
  }
  for (const [path, stream] of current) readers.set(path, { ...readers.get(path), ...stream });
  const isDue = (/** @type {Progress} */ { isDone, retryAt = 0 }) =>
    !isDone && retryAt <= Date.now();
  const due = [...readers.values()].filter(isDue);
  const waiting = due.values();
  const work = async () => {
    for (const reader of waiting) if (!signal.aborted) await read(reader, search, signal);
  };
  // Two at a time leave connections for the rest of the page.
  await Promise.all([work(), work()]);
  const written = due.filter(({ log }) => log && !log.screen.isEmpty).length;
  for (const { log, prefix } of due) if (log) merged.take(log.screen, prefix, written);
  return { merged, readers };
}

/** @param {Logs} logs */
function problems({ readers }) {
  const failed = [...readers.values()].filter(({ problem }) => problem);
  return [...new Set(failed.map(({ problem }) => problem))].map((text) => {
    const tasks = new Set(failed.filter(({ problem }) => problem === text).map(({ task }) => task));
    return notice("warning", `Cannot read ${[...tasks].join(", ")}: ${text}`);
  });
}

/**
 * Links that set a parameter of the URL.
 * @param {string} name
 * @param {[Child, string?][]} choices
 */
function chips(name, choices) {
  const chosen = currentRoute().query[name];
  const chip = (/** @type {[Child, string?]} */ [label, value]) =>
    h(
      "a.chip",
      { href: hrefWith({ [name]: value }), "aria-current": value === chosen && "true" },
      label,
    );
  return choices.length > 1 && h("div.chips", null, choices.map(chip));
}

/** @param {JobDetail} job @param {Page<Run>} page */
function toolbars({ name, spec }, page) {
  const { previous } = currentRoute().query;
  /** @type {[Child, string?][]} */
  const tasks = page.rows.map(({ index }) => [instanceName(name, index), String(index)]);
  /** @type {[Child, string?][]} */
  const sidecars = (spec.sidecars ?? []).map((it) => [it.name, it.name]);
  const hasPrevious = previous || page.rows.some((run) => run.attempts);
  return [
    h(
      "div.toolbar",
      null,
      chips("stream", [["both"], ["stdout", "stdout"], ["stderr", "stderr"]]),
      chips("sidecar", [["main container"], ...sidecars]),
      hasPrevious && chips("previous", [["latest attempt"], ["previous", "1"]]),
      searchField("Filter lines", { keepsPage: true }),
      h(
        "div.actions",
        null,
        button("Jump to end", () => document.querySelector(".following")?.scrollTo(0, 0), "small"),
      ),
    ),
    page.total > 1 && h("div.toolbar", null, chips("index", [["all tasks"], ...tasks])),
    page.total > TASKS_MAX && h("div.toolbar", null, stateFilter(page.states)),
  ];
}

/** @param {Page<Run>} page */
function whyNoStreams({ rows }) {
  if (currentRoute().query.previous) return "There is no previous attempt.";
  return rows.some((run) => run.attempts)
    ? "The next attempt has not started. Choose “previous” for the last one."
    : "No task has started.";
}

/** @param {JobDetail} job @param {Page<Run>} page @param {string} selection names the page */
function mergedLog(job, page, selection) {
  const { query } = currentRoute();
  const { q = "" } = query;
  const chosen = page.rows.filter((run) => String(run.index) === query.index);
  const streams = streamsOf(job, chosen.length > 0 ? chosen : page.rows, query);
  const view = [selection, query.index, query.stream, query.sidecar, query.previous, q].join();
  /** @type {import("../../lib/live.js").Live<Logs>} */
  const logs = live(`log ${view}`, "", (signal, known) => readAll(streams, q, signal, known), {
    intervalMs: INTERVAL_MS,
    isOptional: true,
    isResumable: true,
  });
  const output = loaded(logs, (data) => {
    const { screen } = data.merged;
    const warnings = problems(data);
    if (screen.isEmpty && streams.length === 0) return empty("No output", whyNoStreams(page));
    const readers = [...data.readers.values()];
    if (screen.isEmpty && readers.length > 0 && readers.every(({ isDenied }) => isDenied)) {
      return empty("The output is hidden", whyNot("read the output", teamOf(job)));
    }
    if (screen.isEmpty && warnings.length > 0) return warnings;
    const isSearching = Boolean(q) && readers.some(({ log, problem }) => log?.isBehind && !problem);
    return [warnings, following("Output of the tasks", screenText(screen, q, REMEDY, isSearching))];
  });
  return [
    toolbars(job, page),
    job.spec.output && notice("info", `The tasks write their output to ${job.spec.output}.`),
    q &&
      page.matched > TASKS_MAX &&
      notice("info", `The filter searches only the tasks on this page, of ${page.matched} in all.`),
    h("div.merged", { key: view }, output),
    page.matched > TASKS_MAX && pager(page, muted(`The log merges ${TASKS_MAX} tasks at a time.`)),
  ];
}

/** @param {JobDetail} job */
export function jobLogsTab(job) {
  const { state, offset } = currentRoute().query;
  // The name changes with the selection, so that the tasks of the previous one are never read.
  const name = `tasks ${state} ${offset}`;
  /** @type {import("../../lib/live.js").Live<Page<Run>>} */
  const tasks = liveJson("console/jobs", { id: job.id, state, offset, limit: TASKS_MAX }, { name });
  return h(
    "section.card",
    { "aria-label": "logs" },
    loaded(tasks, (page) => mergedLog(job, page, name)),
  );
}
