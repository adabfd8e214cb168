// One agent: its resources, its tasks, and draining it.

import { restriction } from "../components/access.js";
import {
  ago,
  badge,
  button,
  card,
  code,
  facts,
  link,
  loaded,
  notice,
  pageHeader,
  tabs,
  tags,
} from "../components/basics.js";
import { capacityBar, usageCard } from "../components/charts.js";
import { confirm, effectsOf, field } from "../components/dialog.js";
import { eventCard } from "../components/events.js";
import { explainCard } from "../components/explain.js";
import { operatorCall } from "../lib/api.js";
import { may } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { dateTime, plural, ranges, resources } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { selectedTeam } from "../lib/teams.js";
import { diskCard } from "./agent/disk.js";
import { taskList } from "./tasks.js";

const SECONDS_MAX = 7 * 24 * 3600;

/** @param {string} seconds is empty for none */
const durationOf = (seconds) => (seconds ? { seconds: Number(seconds) } : undefined);

/** @param {AgentDetail} agent */
async function drain({ id, hostname }) {
  confirm({
    title: `Drain ${hostname}`,
    text: [
      "The agent receives no new tasks until you reactivate it.",
      await effectsOf({ drain: id }),
    ],
    fields: [
      field(
        "Maximum grace period, in seconds",
        h("input", { name: "grace", type: "number", min: 0, max: SECONDS_MAX }),
        "The time between SIGTERM and SIGKILL. If empty, each task's own period applies.",
      ),
      field(
        "Force after, in seconds",
        h("input", { name: "force", type: "number", min: 0, max: SECONDS_MAX }),
        "After this time, batch tasks and instances are stopped. If empty, the drain waits for them.",
      ),
    ],
    verb: "Drain",
    isDestructive: true,
    done: `${hostname} is draining.`,
    run: ({ grace, force }) =>
      operatorCall("DRAIN_AGENT", {
        agent_id: { value: id },
        max_grace_period: durationOf(grace),
        force_after: durationOf(force),
      }),
  });
}

/** Says what a drain is waiting for. @param {string} id */
function drainWaits(id) {
  /** @type {import("../lib/live.js").Live<{drains: Drain[]}>} */
  const { data } = liveJson("drains", {}, { isOptional: true });
  const found = data?.drains.find(({ agent_id }) => agent_id === id);
  return [
    found?.force_at_ms && [" It is forced ", ago(found.force_at_ms), "."],
    found?.waiting_for.map(({ message }) =>
      h("p", null, `${message[0].toUpperCase()}${message.slice(1)}.`),
    ),
  ];
}

/** @param {AgentDetail} agent */
function toggleOffers({ id, hostname, deactivated, state }) {
  const verb = deactivated ? "Reactivate" : "Deactivate";
  confirm({
    title: `${verb} ${hostname}`,
    text: deactivated
      ? [state === "draining" && "The drain is cancelled. ", "The agent receives new tasks again."]
      : "The agent receives no new tasks. Its current tasks keep running.",
    verb,
    done: `${hostname} was ${verb.toLowerCase()}d.`,
    run: () => operatorCall(`${verb.toUpperCase()}_AGENT`, { agent_id: { value: id } }),
  });
}

/** @param {AgentDetail} agent */
function condition(agent) {
  const { state, conditions, task_count, drain_started_ms, unreachable_ms, maintenance_ms } = agent;
  if (state === "unreachable")
    return notice(
      "error",
      "The agent was marked unreachable ",
      ago(unreachable_ms),
      ". Its tasks may still be running.",
    );
  if (state === "disconnected")
    return notice(
      "warning",
      "The agent has no connection to the leader. It is marked unreachable unless it reconnects.",
    );
  if (state === "draining")
    return notice(
      "info",
      "The drain started ",
      ago(drain_started_ms),
      `. ${plural(task_count, "task")} left.`,
      drainWaits(agent.id),
    );
  if (state === "drained")
    return notice(
      "ok",
      "The agent is drained and can be shut down. Reactivate it to run tasks again.",
    );
  if (conditions.length > 0)
    return notice(
      "warning",
      `The agent is not offered: ${conditions.map(({ message }) => message).join("; ")}.`,
    );
  return (
    maintenance_ms && notice("info", `Maintenance is scheduled for ${dateTime(maintenance_ms)}.`)
  );
}

/** @param {AgentDetail} agent */
function details(agent) {
  const { id, state, total, allocated } = agent;
  const reserved = Object.entries(agent.reserved).map(([role, amounts]) =>
    h("div", null, link(role, ["roles", role]), `: ${resources(amounts)}`),
  );
  const names = /** @type {const} */ (["cpus", "mem", "disk", "gpus"]).filter(
    (name) => total[name] > 0,
  );
  const isConnected = state !== "unreachable" && state !== "disconnected";
  return [
    pageHeader(agent.hostname, {
      parent: link("Agents", ["agents"]),
      status: badge(state),
      actions: [
        (agent.deactivated ? may().reactivate : may().deactivate) &&
          button(agent.deactivated ? "Reactivate" : "Deactivate", () => toggleOffers(agent)),
        may().drain && !agent.drain_started_ms && button("Drain", () => drain(agent), "danger"),
      ],
    }),
    may().drain === false && restriction("drain this agent"),
    condition(agent),
    h(
      "section.card",
      null,
      facts([
        ["Address", agent.address],
        ["Version", agent.software],
        [
          "Memory limits",
          typeof agent.limits_memory === "boolean" &&
            (agent.limits_memory ? "enforced" : "only for tasks with an image"),
        ],
        ["Registered", ago(agent.registered_ms)],
        ["Ports", ranges(agent.ports)],
        ["Attributes", agent.attributes.length > 0 && tags(agent.attributes)],
        ["Reserved", reserved.length > 0 && reserved],
        ["ID", code(id)],
      ]),
    ),
    h(
      "div.columns.even",
      null,
      card(
        "Allocation",
        h(
          "div.padded.stack",
          null,
          names.map((name) =>
            capacityBar(name, { total: total[name], allocated: allocated[name] }),
          ),
        ),
      ),
      isConnected && usageCard(id, total, "total"),
    ),
    isConnected && diskCard(id),
    tabs({
      Tasks: () =>
        taskList({ agent: id, team: selectedTeam() }, "No task has run on this agent recently."),
      Events: () => eventCard({ agent: id }),
      Explain: () => explainCard({ agent: id }),
    }),
  ];
}

/** @param {Route} route @returns {View} */
export function agentPage({ path: [, id] }) {
  /** @type {import("../lib/live.js").Live<AgentDetail>} */
  const agent = liveJson("console/agents", { id });
  return { title: agent.data?.hostname ?? "Agent", body: loaded(agent, details) };
}
