// The agents, as a list and as a map of what runs where.

import { ago, badge, code, link, muted, pageHeader, tabs, tags } from "../components/basics.js";
import { meter, share, width } from "../components/charts.js";
import { list, listQuery } from "../components/table.js";
import { h } from "../lib/dom.js";
import { amount, number, plural, resources } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { taskName } from "../lib/task-names.js";
import { qualified, selectedTeam } from "../lib/teams.js";
import { taskHref } from "./tasks.js";

const MAPPED_AGENTS = 48;
/** The map has this many colours. Further workloads are grey. */
const COLOURS = 8;
const ADVICE = ["Start one with ", code("caprock agent --masters HOST:PORT"), "."];

/** @param {keyof Amounts} name */
const allocation = (name) => (/** @type {Agent} */ agent) =>
  name === "gpus" && agent.total.gpus === 0
    ? muted("–")
    : meter(name, agent.allocated[name], agent.total[name]);

/** @type {import("../components/table.js").Column<Agent>[]} */
export const AGENT_COLUMNS = [
  {
    title: "Host",
    sort: "hostname",
    kind: "label",
    cell: (agent) => link(agent.hostname, ["agents", agent.id]),
  },
  { title: "State", sort: "state", cell: (agent) => badge(agent.state) },
  { title: "Tasks", sort: "-tasks", kind: "number", cell: (agent) => number(agent.task_count) },
  { title: "CPUs", sort: "-cpus", cell: allocation("cpus") },
  { title: "Memory", sort: "-mem", cell: allocation("mem") },
  { title: "Disk", sort: "-disk", cell: allocation("disk") },
  {
    title: "GPUs",
    sort: "-gpus",
    cell: allocation("gpus"),
    isShown: (agents) => agents.some(({ total }) => total.gpus > 0),
  },
  { title: "Attributes", kind: "wrap", cell: (agent) => tags(agent.attributes) },
  { title: "Registered", sort: "-registered", cell: (agent) => ago(agent.registered_ms) },
];

/** All jobs share one framework, so they are told apart by name. @param {Task} task */
const workloadOf = ({ job, framework, team }) => qualified({ name: job?.name ?? framework, team });

/** Gives colours to the workloads with the most CPUs. @param {Agent[]} agents */
function chooseColours(agents) {
  /** @type {Map<string, number>} */
  const cpus = new Map();
  for (const task of agents.flatMap((agent) => agent.tasks ?? [])) {
    cpus.set(workloadOf(task), (cpus.get(workloadOf(task)) ?? 0) + task.resources.cpus);
  }
  const largest = [...cpus].sort((a, b) => b[1] - a[1]).slice(0, COLOURS);
  const names = largest.map(([name]) => name).sort();
  return new Map(names.map((name, index) => [name, `series-${index}`]));
}

const LANES = { cpus: "CPU", mem: "Mem", gpus: "GPU" };

/** @param {Agent} agent @param {keyof typeof LANES} name @param {Map<string, string>} colours */
function lane({ tasks, total, allocated }, name, colours) {
  const users = (tasks ?? []).filter((task) => task.resources[name] > 0);
  const blocks = users.map((task) =>
    h("a", {
      key: taskHref(task),
      href: taskHref(task),
      class: colours.get(workloadOf(task)) ?? "neutral",
      style: width(share(task.resources[name], total[name])),
      title: `${taskName(task)}: ${resources(task.resources)}`,
      tabindex: name !== "cpus" && -1,
    }),
  );
  const rest = allocated[name] - users.reduce((sum, task) => sum + task.resources[name], 0);
  return h(
    "div.lane",
    null,
    h("small", null, LANES[name]),
    h(
      "div",
      null,
      blocks,
      rest > 0.001 &&
        h("span.neutral", {
          style: width(share(rest, total[name])),
          title: "Other tasks and executors",
        }),
    ),
    h("small", null, amount(name, total[name])),
  );
}

/** @param {Agent[]} agents */
function map(agents) {
  const colours = chooseColours(agents);
  const key = [...colours, ["other", "neutral"]].map(([name, colour]) =>
    h("span", null, h("i.dot", { class: colour }), name),
  );
  const machines = agents.map((agent) =>
    h(
      "div.machine",
      { key: agent.id },
      h(
        "div.spread",
        null,
        link(agent.hostname, ["agents", agent.id]),
        agent.state === "active" ? muted(plural(agent.task_count, "task")) : badge(agent.state),
      ),
      lane(agent, "cpus", colours),
      lane(agent, "mem", colours),
      agent.total.gpus > 0 && lane(agent, "gpus", colours),
    ),
  );
  return h("div.padded.stack", null, h("div.legend", null, key), h("div.map", null, machines));
}

/** @returns {View} */
export function agentsPage() {
  /** @param {Query} query @param {typeof map | typeof AGENT_COLUMNS} layout */
  const show = (query, layout) => {
    /** @type {import("../lib/live.js").Live<Page<Agent>>} */
    const source = liveJson(
      "console/agents",
      { ...listQuery(), ...query },
      { name: query.map ? "map" : "list" },
    );
    return list(source, {
      noun: "agents",
      advice: ADVICE,
      layout,
      note: "Bars show allocated resources.",
    });
  };
  const content = tabs(
    {
      List: () => show({}, AGENT_COLUMNS),
      Map: () => show({ map: 1, limit: MAPPED_AGENTS, team: selectedTeam() }, map),
    },
    ["q", "state", "sort"],
  );
  return { title: "Agents", body: [pageHeader("Agents"), content] };
}
