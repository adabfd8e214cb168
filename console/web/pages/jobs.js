// The list of jobs, services and schedules.

import { ago, badge, clipped, code, link, muted, pageHeader } from "../components/basics.js";
import { stateBar } from "../components/charts.js";
import { list, listQuery } from "../components/table.js";
import { h } from "../lib/dom.js";
import { number, relative, sum } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { href } from "../lib/router.js";

/** @param {Job} job */
function progress({ kind, tasks, next_start, ended_at }) {
  if (kind === "scheduled") return muted(next_start ? `next run ${relative(next_start)}` : "–");
  if (kind === "service" && ended_at) return muted("–");
  const state = kind === "service" ? "running" : "succeeded";
  return h(
    "div.meter",
    null,
    h("span", null, number(tasks[state]), muted(` / ${number(sum(tasks))} ${state}`)),
    stateBar(tasks),
  );
}

/** @type {import("../components/table.js").Column<Job>[]} */
export const JOB_COLUMNS = [
  {
    title: "Job",
    sort: "name",
    cell: (job) => [link(job.name, ["jobs", job.id]), muted(` #${job.id}`)],
  },
  { title: "State", sort: "state", cell: (job) => badge(job.state) },
  { title: "Kind", sort: "kind", cell: (job) => job.kind },
  { title: "Tasks", cell: progress },
  { title: "User", sort: "user", cell: (job) => job.user },
  { title: "Submitted", sort: "-submitted", cell: (job) => ago(job.submitted_at) },
  { title: "Reason", kind: "fill", cell: (job) => muted(clipped(job.reason)) },
];

/** @returns {View} */
export function jobsPage() {
  /** @type {import("../lib/live.js").Live<Page<Job>>} */
  const source = liveJson("console/jobs", listQuery());
  const advice = [
    link("Submit one here", ["submit"]),
    ", or with ",
    code("caprock job submit FILE"),
    ".",
  ];
  const actions = h("a.button.primary", { href: href(["submit"]) }, "Submit job");
  return {
    title: "Jobs",
    body: [
      pageHeader("Jobs", { actions }),
      list(source, { noun: "jobs", advice, layout: JOB_COLUMNS }),
    ],
  };
}
