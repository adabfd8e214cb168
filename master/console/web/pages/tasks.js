// The list of tasks, which the pages of agents and frameworks show too.

import {
  ago,
  clipped,
  code,
  link,
  muted,
  namedTask,
  pageHeader,
  taskBadge,
} from "../components/basics.js";
import { list, listQuery } from "../components/table.js";
import { TEAM_COLUMN } from "../components/teams.js";
import { amount } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { href } from "../lib/router.js";
import { taskName } from "../lib/task-names.js";
import { maySubmit, selectedTeam } from "../lib/teams.js";

/** @param {Task} task */
export const taskHref = ({ framework_id, id, launch }) =>
  href(["tasks", framework_id, id], { launch });

/** @param {Task} task */
export const agentLink = ({ agent_id, hostname }) =>
  hostname === null ? muted("removed agent") : link(hostname, ["agents", agent_id]);

/** @type {import("../components/table.js").Column<Task>[]} */
export const TASK_COLUMNS = [
  {
    title: "Task",
    sort: "id",
    kind: "label",
    cell: (task) => namedTask(taskName(task), task.id, taskHref(task)),
  },
  TEAM_COLUMN,
  { title: "State", sort: "state", cell: taskBadge },
  {
    title: "Framework",
    sort: "framework",
    kind: "label",
    cell: (task) => link(task.framework, ["frameworks", task.framework_id]),
  },
  { title: "Agent", sort: "agent", kind: "label", cell: agentLink },
  {
    title: "CPUs",
    sort: "-cpus",
    kind: "number",
    cell: (task) => amount("cpus", task.resources.cpus),
  },
  {
    title: "Memory",
    sort: "-mem",
    kind: "number",
    cell: (task) => amount("mem", task.resources.mem),
  },
  {
    title: "GPUs",
    sort: "-gpus",
    kind: "number",
    cell: (task) => amount("gpus", task.resources.gpus),
    isShown: (tasks) => tasks.some((task) => task.resources.gpus > 0),
  },
  { title: "Launched", sort: "-launched", cell: (task) => ago(task.launched_ms) },
  { title: "Message", kind: "fill", cell: (task) => muted(clipped(task.message)) },
];

/** @param {{agent?: string, framework?: string, team?: string}} scope @param {Child} advice */
export function taskList(scope, advice) {
  /** @type {import("../lib/live.js").Live<Page<Task>>} */
  const source = liveJson("console/tasks", { ...listQuery(), ...scope });
  const layout = TASK_COLUMNS.filter(({ sort = "" }) => !(sort in scope));
  const note = "Only the most recent finished tasks of each framework are kept.";
  return list(source, { noun: "tasks", advice, layout, team: scope.team, note });
}

/** @returns {View} */
export function tasksPage() {
  const advice = maySubmit()
    ? [
        link("Submit a job", ["submit"]),
        " or try ",
        code("caprock run --name hello --command 'echo hi'"),
        ".",
      ]
    : "Tasks that you may see appear here.";
  return {
    title: "Tasks",
    body: [pageHeader("Tasks"), taskList({ team: selectedTeam() }, advice)],
  };
}
