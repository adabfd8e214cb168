// One task: its state history, its use of resources, its logs and its files.

import { restriction, whyNot } from "../components/access.js";
import {
  ago,
  badge,
  button,
  card,
  code,
  empty,
  facts,
  link,
  loaded,
  muted,
  notice,
  pageHeader,
  tabs,
  tags,
  taskBadge,
  toneOf,
} from "../components/basics.js";
import { usageCard } from "../components/charts.js";
import { confirm } from "../components/dialog.js";
import { eventCard } from "../components/events.js";
import { table } from "../components/table.js";
import { teamFact } from "../components/teams.js";
import { send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { dateTime, duration, ranges, resources } from "../lib/format.js";
import { isReadOnly, liveJson } from "../lib/live.js";
import { taskName } from "../lib/task-names.js";
import { teamOf } from "../lib/teams.js";
import { endingOf } from "./job/timeline.js";
import { filesTab } from "./task/files.js";
import { logsTab } from "./task/logs.js";
import { hasTerminal, terminalTab } from "./task/terminal.js";
import { agentLink } from "./tasks.js";

/** @param {TaskDetail} task */
function kill(task) {
  const { id, framework_id, hostname } = task;
  const sequel = task.job
    ? "A service replaces it, and a batch job may retry it. To stop a job, cancel the job."
    : "Its framework decides whether to start a replacement.";
  confirm({
    title: `Kill ${id}`,
    text: `The task on ${hostname} is stopped according to its kill policy. ${sequel}`,
    verb: "Kill",
    isDestructive: true,
    done: `${id} is being killed.`,
    run: () => send("POST", "kill-task", { framework_id, task_id: id }),
  });
}

/** `REASON_COMMAND_EXECUTOR_FAILED` becomes `command executor failed`. @param {string} name */
const words = (name) =>
  name
    .replace(/^(TASK|REASON)_/, "")
    .replaceAll("_", " ")
    .toLowerCase();

/** @type {import("../components/table.js").Column<TaskStatus>[]} */
const HISTORY_COLUMNS = [
  { title: "Time", cell: ({ time_ms }) => (time_ms ? dateTime(time_ms) : "–") },
  { title: "State", cell: ({ state, healthy }) => taskBadge({ state: words(state), healthy }) },
  { title: "Reason", cell: ({ reason }) => (reason ? words(reason) : muted("–")) },
  { title: "Message", kind: "wrap", cell: ({ message }) => message },
];

/** @param {TaskDetail} task */
function summaryTab(task) {
  const isOwn = (/** @type {Container} */ container) =>
    container.framework_id === task.framework_id && container.executor_id === task.executor_id;
  const limitName =
    task.executor_id === task.id && !task.container_id?.parent
      ? "allocated"
      : "allocated, with its whole executor";
  const launch = {
    time_ms: task.launched_ms,
    state: "launched",
    reason: null,
    healthy: null,
    message: "",
  };
  return [
    task.state === "running" && usageCard(task.agent_id, task.resources, limitName, isOwn),
    card("State history", table(HISTORY_COLUMNS, [launch, ...task.history].toReversed())),
  ];
}

/** @param {TaskDetail} task */
function details(task) {
  const last = task.history.at(-1);
  // Agents append statistics to some messages, after an empty line.
  const reported = [last?.message.split("\n\n")[0], last?.reason && `(${words(last.reason)})`];
  const cause = endingOf(task)?.message ?? reported.filter(Boolean).join(" ");
  const labels = task.labels.filter((label) => !label.startsWith("caprock_"));
  const canBeKilled =
    task.may?.kill !== false &&
    !isReadOnly() &&
    ["starting", "running", "killing"].includes(task.state);
  /** Links lead to these tabs, so they stay. @param {string} noun @param {(task: TaskDetail) => Child} show */
  const ifReadable = (noun, show) => () =>
    task.may?.read === false
      ? h(
          "section.card",
          null,
          empty(`The ${noun} are hidden`, whyNot(`read the ${noun}`, teamOf(task))),
        )
      : show(task);
  return [
    pageHeader(taskName(task), {
      parent: link("Tasks", ["tasks"]),
      status: [taskBadge(task), task.state === "running" && task.healthy && badge("healthy")],
      actions: canBeKilled && button("Kill", () => kill(task), "danger"),
    }),
    task.may?.kill === false &&
      !task.ended_ms &&
      restriction(`kill this task${task.may.exec ? "" : " or open a terminal"}`, teamOf(task)),
    toneOf(task.state) === "error" && cause && notice("error", cause),
    task.state === "killed" && cause && notice("warning", cause),
    h(
      "section.card",
      null,
      facts([
        ["ID", code(task.id)],
        teamFact(task),
        ["Job", task.job && link(task.job.name, ["jobs", task.job.id])],
        ["Framework", link(task.framework, ["frameworks", task.framework_id])],
        ["Agent", agentLink(task)],
        ["Resources", resources(task.resources)],
        ["Ports", ranges(task.ports)],
        ["Role", task.role && link(task.role, ["roles", task.role])],
        ["User", task.user],
        ["Launched", ago(task.launched_ms)],
        ["Ran for", task.ended_ms && duration(task.ended_ms - task.launched_ms)],
        ["Image", task.image && code(task.image)],
        ["Labels", labels.length > 0 && tags(labels)],
      ]),
    ),
    tabs(
      {
        Summary: () => summaryTab(task),
        Logs: ifReadable("logs", logsTab),
        Files: ifReadable("files", filesTab),
        Terminal: hasTerminal(task) && (() => terminalTab(task)),
        Events: () => eventCard({ task: task.id, framework: task.framework_id }),
      },
      ["launch"],
    ),
  ];
}

/** @param {Route} route @returns {View} */
export function taskPage({ path: [, framework, id], query: { launch } }) {
  /** @type {import("../lib/live.js").Live<TaskDetail>} */
  const task = liveJson("console/tasks", { framework, id, launch });
  return { title: task.data ? taskName(task.data) : id, body: loaded(task, details) };
}
