// The list of jobs, services and schedules.

import { restriction } from "../components/access.js";
import { ago, badge, clipped, code, link, muted, pageHeader } from "../components/basics.js";
import { stateBar } from "../components/charts.js";
import { list, listQuery } from "../components/table.js";
import { TEAM_COLUMN } from "../components/teams.js";
import { cluster } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { number, plural, relative, sum } from "../lib/format.js";
import { isReadOnly, liveJson } from "../lib/live.js";
import { href, hrefWith } from "../lib/router.js";
import { maySubmit, selectedTeam } from "../lib/teams.js";
import { placeOf } from "./job/queue.js";

/** A task on an agent without contact may not be running. @param {Job} job @returns {Counts} */
export const taskCounts = ({ tasks, unreachable }) =>
  unreachable ? { ...tasks, running: tasks.running - unreachable, unreachable } : tasks;

/** @param {Job} job */
function progress(job) {
  const { id, kind, unreachable, ended_at, run_states, last_run } = job;
  if (kind === "scheduled") {
    if (!run_states) return muted("no runs");
    const runs = link(plural(sum(run_states), "run"), ["jobs", id]);
    return h(
      "div.meter",
      null,
      h("span", null, runs, muted(`, last ${last_run?.state}`)),
      stateBar(run_states),
    );
  }
  if (kind === "service" && ended_at) return muted("–");
  const state = kind === "service" ? "running" : "succeeded";
  const tasks = taskCounts(job);
  const rest = unreachable ? `, ${number(unreachable)} unreachable` : "";
  return h(
    "div.meter",
    null,
    h("span", null, number(tasks[state]), muted(` / ${number(sum(tasks))} ${state}${rest}`)),
    stateBar(tasks),
  );
}

/** @param {Job} job */
const nextRun = ({ next_start }) => (next_start ? `next run ${relative(next_start)}` : "");

/** @param {Job} job */
const reasonOf = (job) => [placeOf(job), job.reason ?? nextRun(job)].filter(Boolean).join("; ");

/** @type {import("../components/table.js").Column<Job>[]} */
export const JOB_COLUMNS = [
  {
    title: "Job",
    sort: "name",
    kind: "label",
    cell: (job) => [link(job.name, ["jobs", job.id]), muted(` #${job.id}`)],
  },
  TEAM_COLUMN,
  { title: "State", sort: "state", cell: (job) => badge(job.state) },
  { title: "Kind", sort: "kind", cell: (job) => job.kind },
  { title: "Tasks", cell: progress },
  { title: "User", sort: "user", kind: "label", cell: (job) => job.user },
  {
    title: "Submitter",
    kind: "label",
    cell: (job) => job.on_behalf_of ?? job.principal ?? muted("–"),
    isShown: (jobs) => jobs.some((job) => job.principal),
  },
  { title: "Submitted", sort: "-submitted", cell: (job) => ago(job.submitted_at) },
  { title: "Reason", kind: "fill", cell: (job) => muted(clipped(reasonOf(job))) },
];

/** @param {number} schedule */
export function runList(schedule) {
  /** @type {import("../lib/live.js").Live<Page<Job>>} */
  const source = liveJson("console/jobs", { ...listQuery(), schedule }, { name: "runs" });
  const shared = ["Team", "Kind", "User", "Submitter"];
  const layout = JOB_COLUMNS.filter(({ title }) => !shared.includes(title));
  return list(source, { noun: "runs", advice: "None has started recently.", layout });
}

/** @param {Route} route @returns {View} */
export function jobsPage({ query: { runs } }) {
  const team = selectedTeam();
  /** @type {import("../lib/live.js").Live<Page<Job>>} */
  const source = liveJson("console/jobs", { ...listQuery(), runs, team });
  const advice = maySubmit()
    ? [link("Submit one here", ["submit"]), ", or with ", code("caprock job submit FILE"), "."]
    : "Jobs that you may see appear here.";
  const actions =
    maySubmit() && !isReadOnly() && h("a.button.primary", { href: href(["submit"]) }, "Submit job");
  const filters =
    Boolean(runs || source.data?.states.scheduled) &&
    h(
      "div.actions",
      null,
      h(
        "a.chip",
        { href: hrefWith({ runs: runs ? undefined : 1, offset: undefined }) },
        runs ? "Group scheduled runs" : "List scheduled runs",
      ),
    );
  return {
    title: "Jobs",
    body: [
      pageHeader("Jobs", { actions }),
      cluster.quorum && !maySubmit() && restriction("submit jobs", team),
      list(source, { noun: "jobs", advice, layout: JOB_COLUMNS, team, filters }),
    ],
  };
}
