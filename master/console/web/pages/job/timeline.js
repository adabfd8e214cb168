// The finished attempts of a job: when and where each ran, how it ended, and who asked for that.

import { ago, card, empty, link, muted, namedTask } from "../../components/basics.js";
import { screenText } from "../../components/output.js";
import { table } from "../../components/table.js";
import { h } from "../../lib/dom.js";
import { dateTime, duration } from "../../lib/format.js";
import { live, liveJson } from "../../lib/live.js";
import { href, hrefWith } from "../../lib/router.js";
import { followLog, logSource } from "../../lib/sandbox.js";
import { instanceName } from "../../lib/task-names.js";

const RECENT = 3;
const LAST_LINES = 8;
/** The masters keep this many attempts of a job. */
const ATTEMPTS_MAX = 100;
/** The reasons for which an attempt counts as failed. */
const FAILURES = [
  "exit",
  "signal",
  "time_limit",
  "memory",
  "disk",
  "process_limit",
  "failed_check",
  "sidecar",
  "launch_failure",
];

/** @param {Attempt} attempt @returns {Tone} */
function toneOfEnd({ reason }) {
  if (reason === "completed") return "done";
  if (FAILURES.includes(reason)) return "error";
  return ["eviction", "kill", "lost_agent"].includes(reason) ? "warning" : "neutral";
}

/** @param {Attempt} attempt */
const reasonBadge = (attempt) =>
  h("span.badge", { class: toneOfEnd(attempt) }, attempt.reason.replaceAll("_", " "));

/** @param {JobDetail} job @param {Attempt} attempt @param {Child} text @param {Query} [query] */
const taskLink = ({ framework_id }, { id }, text, query) =>
  link(text, ["tasks", framework_id, id], query);

/**
 * Reads the end of an attempt's stderr or, if that is empty, of its stdout.
 * @param {JobDetail} job
 * @param {Attempt} attempt
 * @param {AbortSignal} signal
 */
async function readLastLines({ framework_id }, attempt, signal) {
  const read = async (/** @type {string} */ stream) =>
    (await followLog(logSource(framework_id, attempt, stream), signal)).screen;
  const errors = await read("stderr");
  const screen = errors.isEmpty ? await read("stdout") : errors;
  screen.lines = screen.lines.filter((line) => line.length > 0).slice(-LAST_LINES);
  return screen;
}

/** Shows the last output of a failed attempt, if there is any that the user may read. @param {JobDetail} job @param {Attempt} attempt */
function lastOutput(job, attempt) {
  /** @type {import("../../lib/live.js").Live<import("../../lib/ansi.js").Screen>} */
  const { data, error } = live(
    `last output of ${attempt.id}`,
    "",
    async (signal, known) => known ?? readLastLines(job, attempt, signal),
    { isOptional: true },
  );
  if (error) return h("footer.pager", null, muted(`The output is unavailable: ${error.message}`));
  const props = { tabindex: 0, role: "group", "aria-label": `Last output of ${attempt.id}` };
  return Boolean(data?.lines.length) && data && h("div.output", props, screenText(data));
}

/** Shows the latest attempts that did not complete, so that a cause needs no click. @param {JobDetail} job */
export function recentStops(job) {
  const stops = (job.timeline ?? []).filter(({ reason }) => reason !== "completed");
  const last = stops.at(-1);
  const isExplained = last?.started_at && FAILURES.includes(last.reason);
  const isInTrouble = job.state === "failed" || job.state === "degraded";
  const nameOf = (/** @type {Attempt} */ { index, version }) =>
    instanceName(job.name, index) +
    (version && version !== job.version ? ` of version ${version}` : "");
  const line = (/** @type {Attempt} */ attempt) =>
    h(
      "li",
      { key: attempt.id },
      reasonBadge(attempt),
      h("span.message", null, `${nameOf(attempt)}: ${attempt.message}`),
      muted(ago(attempt.ended_at)),
      taskLink(job, attempt, "Output", { tab: "logs" }),
    );
  const [newest, ...older] = stops.slice(-RECENT).toReversed().map(line);
  return (
    stops.length > 0 &&
    card(
      "Recent failures and stops",
      [
        h("ul.feed", null, newest),
        isExplained && isInTrouble && job.may_change !== false ? lastOutput(job, last) : null,
        older.length > 0 && h("ul.feed", null, older),
      ],
      h("a", { href: hrefWith({ tab: "timeline" }) }, "All attempts"),
    )
  );
}

/** @param {JobDetail} job */
export function timelineTab(job) {
  const attempts = (job.timeline ?? []).toReversed();
  /** @type {import("../../components/table.js").Column<Attempt>[]} */
  const columns = [
    { title: "Ended", cell: (it) => dateTime(it.ended_at) },
    {
      title: "Task",
      kind: "label",
      cell: ({ id, index }) =>
        namedTask(instanceName(job.name, index), id, href(["tasks", job.framework_id, id])),
    },
    { title: "Version", cell: (it) => it.version, isShown: () => job.kind === "service" },
    {
      title: "Agent",
      kind: "label",
      cell: ({ agent }) => link(job.hostnames?.[agent.id] ?? agent.address, ["agents", agent.id]),
    },
    {
      title: "Ran for",
      cell: (it) => (it.started_at ? duration(it.ended_at - it.started_at) : muted("–")),
    },
    { title: "Reason", cell: reasonBadge },
    { title: "Message", kind: "wrap", cell: (it) => it.message },
    { title: "Output", cell: (it) => taskLink(job, it, "Logs", { tab: "logs" }) },
  ];
  const limit = `Only ${ATTEMPTS_MAX} attempts are kept. The successful ones are dropped first, and then the oldest.`;
  return h(
    "section.card",
    { "aria-label": "timeline" },
    attempts.length > 0
      ? table(columns, attempts)
      : empty("No finished attempts", "A task appears here when it has exited or was stopped."),
    attempts.length >= ATTEMPTS_MAX && h("footer.pager", null, muted(limit)),
  );
}

/** Returns how a job has recorded the end of one of its tasks. @param {TaskDetail} task */
export function endingOf({ id, job, ended_ms }) {
  if (!job || !ended_ms) return undefined;
  /** @type {import("../../lib/live.js").Live<{job: JobDetail}>} */
  const { data } = liveJson("console/jobs", { id: job.id, task: id }, { isOptional: true });
  return data?.job.timeline?.find((attempt) => attempt.id === id);
}
