// The list of frameworks, and one framework.

import { restriction } from "../components/access.js";
import {
  ago,
  badge,
  button,
  code,
  facts,
  link,
  loaded,
  notice,
  pageHeader,
  tabs,
} from "../components/basics.js";
import { confirm, effectsOf } from "../components/dialog.js";
import { eventCard } from "../components/events.js";
import { explainCard } from "../components/explain.js";
import { list, listQuery } from "../components/table.js";
import { TEAM_COLUMN, teamFact } from "../components/teams.js";
import { operatorCall } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { amount, number, resources } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { qualified, selectedTeam, teamOf } from "../lib/teams.js";
import { taskList } from "./tasks.js";

/** @param {Framework} framework */
const roleLinks = ({ roles }) =>
  h(
    "span.links",
    null,
    roles.map((role) => link(role, ["roles", role])),
  );

/** @type {import("../components/table.js").Column<Framework>[]} */
export const FRAMEWORK_COLUMNS = [
  {
    title: "Framework",
    sort: "name",
    kind: "label",
    cell: (it) => link(it.name || it.id, ["frameworks", it.id]),
  },
  TEAM_COLUMN,
  { title: "State", sort: "state", cell: (it) => badge(it.state) },
  { title: "User", kind: "label", cell: (it) => it.user },
  { title: "Tasks", sort: "-tasks", kind: "number", cell: (it) => number(it.task_count) },
  { title: "CPUs", sort: "-cpus", kind: "number", cell: (it) => amount("cpus", it.allocated.cpus) },
  { title: "Memory", sort: "-mem", kind: "number", cell: (it) => amount("mem", it.allocated.mem) },
  {
    title: "GPUs",
    sort: "-gpus",
    kind: "number",
    cell: (it) => amount("gpus", it.allocated.gpus),
    isShown: (all) => all.some((it) => it.allocated.gpus > 0),
  },
  { title: "Registered", sort: "-registered", cell: (it) => ago(it.registered_ms) },
  { title: "Roles", kind: "wrap", cell: roleLinks },
];

/** @returns {View} */
export function frameworksPage() {
  const team = selectedTeam();
  /** @type {import("../lib/live.js").Live<Page<Framework>>} */
  const source = liveJson("console/frameworks", { ...listQuery(), team });
  const advice = "A Mesos scheduler appears here when it subscribes to any master or gateway.";
  const content = list(source, { noun: "frameworks", advice, layout: FRAMEWORK_COLUMNS, team });
  return { title: "Frameworks", body: [pageHeader("Frameworks"), content] };
}

/** @param {Framework} framework */
async function tearDown(framework) {
  const [id, name] = [framework.id, qualified(framework)];
  confirm({
    title: `Tear down ${name}`,
    text: await effectsOf({ teardown: id }),
    verb: "Tear down",
    isDestructive: true,
    done: `${name} was torn down.`,
    run: () => operatorCall("TEARDOWN", { framework_id: { value: id } }),
  });
}

/** @param {Framework} framework */
function details(framework) {
  const { id, state, deadline_ms, removed_ms } = framework;
  return [
    pageHeader(framework.name || id, {
      parent: link("Frameworks", ["frameworks"]),
      status: badge(state),
      actions:
        framework.may_tear_down !== false &&
        !removed_ms &&
        button("Tear down", () => tearDown(framework), "danger"),
    }),
    framework.may_tear_down === false &&
      !removed_ms &&
      restriction("tear down this framework", teamOf(framework)),
    state === "disconnected" &&
      deadline_ms &&
      notice(
        "warning",
        "Unless its scheduler reconnects, the framework is removed and its tasks are killed ",
        ago(deadline_ms),
        ".",
      ),
    h(
      "section.card",
      null,
      facts([
        teamFact(framework),
        ["Roles", roleLinks(framework)],
        ["Allocated", resources(framework.allocated)],
        ["User", framework.user],
        ["Principal", framework.principal],
        ["Host", framework.hostname],
        ["Registered", ago(framework.registered_ms)],
        ["Removed", removed_ms && ago(removed_ms)],
        ["ID", code(id)],
      ]),
    ),
    tabs({
      Tasks: () =>
        taskList(
          { framework: id, team: framework.is_shared ? selectedTeam() : undefined },
          "If the framework is waiting for offers, the Explain tab says why.",
        ),
      Events: () => eventCard({ framework: id }),
      Explain: !removed_ms && (() => explainCard({ framework: id })),
    }),
  ];
}

/** @param {Route} route @returns {View} */
export function frameworkPage({ path: [, id] }) {
  /** @type {import("../lib/live.js").Live<Framework>} */
  const framework = liveJson("console/frameworks", { id, team: selectedTeam() });
  return { title: framework.data?.name ?? "Framework", body: loaded(framework, details) };
}
