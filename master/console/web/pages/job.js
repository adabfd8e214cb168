// One job: its progress, why it waits, its tasks, its log, its timeline and its versions.

import { restriction } from "../components/access.js";
import {
  ago,
  badge,
  card,
  clipped,
  code,
  facts,
  link,
  loaded,
  muted,
  namedTask,
  notice,
  pageHeader,
  tabs,
  taskBadge,
  toneOf,
} from "../components/basics.js";
import { legend, share, stateBar, width } from "../components/charts.js";
import { eventCard } from "../components/events.js";
import { list, listQuery, table } from "../components/table.js";
import { teamFact } from "../components/teams.js";
import { h } from "../lib/dom.js";
import { written } from "../lib/durations.js";
import {
  amount,
  bytes,
  dateTime,
  duration,
  number,
  plural,
  relative,
  resources,
} from "../lib/format.js";
import { isReadOnly, liveJson } from "../lib/live.js";
import { href } from "../lib/router.js";
import { instanceName } from "../lib/task-names.js";
import { qualified, selectedTeam, teamOf } from "../lib/teams.js";
import { actionsOf, retryTask } from "./job/actions.js";
import { addresses, instancesOf, portLinks } from "./job/endpoints.js";
import { inputList } from "./job/inputs.js";
import { jobLogsTab } from "./job/logs.js";
import { expectedStart, obstacleOf } from "./job/queue.js";
import { resultsTab } from "./job/results.js";
import { definitionOf } from "./job/review.js";
import { routesCard } from "./job/routes.js";
import { recentStops, timelineTab } from "./job/timeline.js";
import { jobUsageCard } from "./job/usage.js";
import { versionsTab } from "./job/versions.js";
import { runList, taskCounts } from "./jobs.js";

/** @typedef {import("../lib/live.js").Live<Page<Run> & {job: JobDetail}>} LiveJob */

/** Whether an instance receives traffic. @param {Run} run */
const readiness = ({ ready }) =>
  ready === undefined ? muted("–") : badge(ready ? "ready" : "not ready");

/** What a finished task has used. @param {Run} run */
function consumption({ ended_at, cpu_ms, peak_mem_bytes }) {
  if (!ended_at) return muted("–");
  const time = (/** @type {number} */ ms) => (ms < 60_000 ? `${number(ms / 1000)}s` : duration(ms));
  const cpu = cpu_ms === undefined ? "unknown" : time(cpu_ms);
  const peak = peak_mem_bytes === undefined ? "unknown" : bytes(peak_mem_bytes);
  return [`CPU ${cpu}`, h("small", null, `peak memory ${peak}`)];
}

/**
 * @param {JobDetail} job
 * @param {ServiceInstance[]} instances
 * @returns {import("../components/table.js").Column<Run>[]}
 */
function runColumns(job, instances) {
  const { framework_id, kind } = job;
  const ports = (/** @type {Run} */ run) => {
    const instance = instances.find(({ task_id }) => task_id === run.id);
    return instance?.ports.length
      ? portLinks(job, instance)
      : (run.ports?.join(", ") ?? muted("–"));
  };
  const retry = (/** @type {Run} */ run) => !isReadOnly() && retryTask(job, run);
  const taskLink = (
    /** @type {Child} */ text,
    /** @type {string} */ id,
    /** @type {Query} */ query = {},
  ) => link(text, ["tasks", framework_id, id], query);
  const note = (/** @type {Run} */ run) =>
    [
      run.next_try && `retry ${relative(run.next_try)}`,
      run.message || run.attempts?.at(-1)?.message,
    ]
      .filter(Boolean)
      .join(": ");
  const logs = (/** @type {Run} */ { id, attempts }) => {
    const previous = attempts?.at(-1)?.id;
    return h(
      "span.links",
      null,
      id && taskLink("Logs", id, { tab: "logs" }),
      previous && previous !== id && taskLink("Previous", previous, { tab: "logs" }),
    );
  };
  return [
    {
      title: "Task",
      sort: "index",
      kind: "label",
      cell: ({ id, index, value, replaces }) => [
        id
          ? namedTask(instanceName(job.name, index), id, href(["tasks", framework_id, id]))
          : [instanceName(job.name, index), h("small", null, "not started")],
        value !== undefined && h("small", null, `value ${value}`),
        replaces?.id && h("small", null, "replaces ", taskLink(replaces.id, replaces.id)),
      ],
    },
    { title: "State", sort: "state", cell: taskBadge },
    ...(kind === "service"
      ? [
          { title: "Readiness", cell: readiness },
          { title: "Version", cell: (/** @type {Run} */ run) => run.version ?? "–" },
        ]
      : []),
    {
      title: "Agent",
      sort: "agent",
      kind: "label",
      cell: (run) => (run.agent ? link(run.hostname, ["agents", run.agent.id]) : muted("–")),
    },
    {
      title: "Ports",
      kind: "label",
      cell: ports,
      isShown: (runs) => runs.some((run) => run.ports),
    },
    { title: "Started", cell: (run) => ago(run.started_at) },
    { title: "Used", cell: consumption, isShown: () => kind !== "service" },
    { title: "Failures", sort: "-failures", kind: "number", cell: (run) => run.failures },
    {
      title: "Message",
      kind: "fill",
      cell: (run) => [
        run.unready_message && h("span.reason", null, run.unready_message),
        muted(clipped(note(run))),
      ],
    },
    { title: "Output", cell: logs },
    { title: "Action", cell: retry, isShown: (runs) => runs.some(retry) },
  ];
}

/** @param {JobDetail} job */
function volumes(job) {
  return h(
    "section.card",
    { "aria-label": "volumes" },
    table(
      [
        { title: "Instance", cell: (it) => it.index },
        { title: "Volume", cell: (it) => it.name },
        {
          title: "Size",
          cell: (it) => (it.size_mb === null ? muted("–") : amount("disk", it.size_mb)),
        },
        { title: "Agent", kind: "wrap", cell: (it) => link(it.hostname, ["agents", it.agent_id]) },
      ],
      job.volumes ?? [],
    ),
  );
}

/**
 * The state of a rollout is about the last update, and its numbers are about the current version.
 * Describes that update, unless it is the one that deploys the current version.
 * @param {JobDetail} job
 */
function otherUpdate({ rollout, history, state }) {
  if (rollout?.state === "blocked" && state !== "blocked") return "An update is waiting";
  if (rollout?.state !== "failed") return undefined;
  const newest = history?.at(-1);
  if (newest?.state === "rolled back") return `Version ${newest.version} was rolled back`;
  return rollout.ready === rollout.desired ? "The last update has failed" : undefined;
}

/** @param {JobDetail} job */
function rolloutCard(job) {
  if (!job.rollout) return null;
  const { state, ready, desired } = job.rollout;
  const other = otherUpdate(job);
  const bar = h("i", { class: other ? "ok" : toneOf(state), style: width(share(ready, desired)) });
  return card(
    other ? `Version ${job.version}` : `Rollout of version ${job.version}`,
    h(
      "div.padded.capacity",
      null,
      h("div.bar", null, bar),
      h("div.legend", null, `${number(ready)} of ${plural(desired, "instance")} ready`),
    ),
    other ? muted(other) : badge(state),
  );
}

/** @param {JobDetail} job */
function progress(job) {
  const { kind, ended_at, schedule } = job;
  const tasks = taskCounts(job);
  if (kind === "scheduled") {
    const starts = schedule?.paused ? [] : (schedule?.next_starts ?? []);
    const lines = starts.map((time) => h("li", null, clipped(dateTime(time)), muted(ago(time))));
    return starts.length > 0 && card("Next runs", h("ul.feed", null, lines));
  }
  return h(
    "div.columns.even",
    null,
    card(
      kind === "service" ? "Instances" : "Progress",
      h("div.padded.capacity", null, stateBar(tasks), legend(tasks)),
    ),
    !ended_at && rolloutCard(job),
  );
}

/** @param {JobDetail} job @param {LiveJob} source @param {ServiceInstance[]} instances */
function summaryTab(job, source, instances) {
  if (job.kind === "scheduled") return [progress(job), runList(job.id)];
  const layout = runColumns(job, instances);
  return [
    recentStops(job),
    progress(job),
    source.data && jobUsageCard(job, source.data),
    list(source, { noun: "tasks", advice: "This job has no instances.", layout }),
    routesCard(job),
  ];
}

/** @param {JobDetail} job @param {LiveJob} source */
function details(job, source) {
  const { spec } = job;
  const instances = instancesOf(job);
  const isBatch = job.kind === "batch";
  return [
    pageHeader(job.name, {
      parent: link("Jobs", ["jobs"]),
      status: badge(job.schedule?.paused && job.state === "scheduled" ? "paused" : job.state),
      actions: !isReadOnly() && actionsOf(job),
    }),
    job.may_change === false && restriction("change this job", teamOf(job)),
    job.reason && notice(job.state === "failed" ? "error" : "warning", job.reason),
    job.notes?.map((note) => notice("info", note)),
    h(
      "section.card",
      null,
      facts([
        ["ID", `#${job.id}`],
        teamFact(job),
        ["Kind", job.kind],
        ["Address", addresses(job, instances)],
        ["Position", job.position],
        ["Expected start", expectedStart(job)],
        ["Waits for", obstacleOf(job)],
        ["Priority", spec.priority ? String(spec.priority) : undefined],
        ["Time limit", spec.time_limit && written(spec.time_limit)],
        ["Gives up after", spec.max_failures ? plural(spec.max_failures, "failure") : undefined],
        ["Preemptible", spec.preemptible && `by priorities above ${spec.priority ?? 0}`],
        ["Gang", spec.gang && "the tasks start and stop together"],
        ["Each task", resources({ cpus: spec.cpus, mem: spec.mem, disk: 0, gpus: spec.gpus ?? 0 })],
        ["Role", spec.role && link(spec.role, ["roles", spec.role])],
        ["User", job.user],
        ["Submitted", [ago(job.submitted_at), isBatch && job.principal && ` by ${job.principal}`]],
        // An update replaces the principal, but not the time.
        ["Last submitted by", !isBatch && job.principal],
        ["Ended", job.ended_at && ago(job.ended_at)],
        ["Cancelled by", job.cancelled_by],
        [
          "Schedule",
          job.kind === "scheduled" && [code(spec.schedule), ` ${spec.time_zone ?? "UTC"}`],
        ],
        ["Started by", job.started_by && link(`#${job.started_by}`, ["jobs", job.started_by])],
        [
          "Runs after",
          job.after &&
            h(
              "span.links",
              null,
              job.after.map((id) => link(`#${id}`, ["jobs", id])),
            ),
        ],
        ["Inputs", job.inputs && inputList(job.inputs)],
        ["Image", spec.image && code(spec.image)],
        ["Workspace", spec.workspace && code(clipped(spec.workspace))],
        ["Command", spec.command && code(clipped(spec.command))],
      ]),
    ),
    tabs({
      Summary: () => summaryTab(job, source, instances),
      Logs: job.kind !== "scheduled" && (() => jobLogsTab(job)),
      Results: job.kind === "batch" && Boolean(spec.results) && (() => resultsTab(job)),
      Timeline: job.kind !== "scheduled" && (() => timelineTab(job)),
      Versions: job.kind === "service" && (() => versionsTab(job)),
      Volumes: job.volumes ? () => volumes(job) : false,
      Events: () => eventCard({ job: job.id }),
      Definition: () =>
        h(
          "section.card",
          null,
          h("div.output", { tabindex: 0 }, h("pre", null, definitionOf(job))),
        ),
    }),
  ];
}

/** @param {Route} route @returns {View} */
export function jobPage({ path: [, id], query: { tab } }) {
  // An ID is valid in all teams. A name means the job of the selected one.
  const team = /^\d+$/.test(id) ? undefined : selectedTeam();
  // In the log, the search is for lines and not for tasks.
  const page = tab === "logs" || tab === "results" ? {} : listQuery();
  /** @type {LiveJob} */
  const source = liveJson("console/jobs", { ...page, id, team });
  return {
    title: source.data ? qualified(source.data.job) : "Job",
    body: loaded(source, ({ job }) => details(job, source)),
  };
}
