// Decides what needs an operator's attention.

import { card, link, muted, notice } from "../../components/basics.js";
import { icon } from "../../components/icons.js";
import { now } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { plural, relative } from "../../lib/format.js";
import { qualified, selectedTeam } from "../../lib/teams.js";

/** @typedef {{tone: "error" | "warning" | "info", text: string, more?: Child}} Item */

const SEVERITIES = ["error", "warning", "info"];

/** @param {Quorum} quorum @returns {Item[]} */
function ofQuorum({ members, failure_tolerance }) {
  const consequence = failure_tolerance === 0 ? " Another failure would stop the cluster." : "";
  return members.flatMap(({ id, address, reachable, status }) => {
    const problem = reachable ? status?.problem && `not ready: ${status.problem}` : "unreachable";
    if (!problem) return [];
    const tone = reachable ? "warning" : "error";
    return [{ tone, text: `Member ${id} (${address}) is ${problem}.${consequence}` }];
  });
}

/** @param {Overview} overview @returns {Item[]} */
function ofAgents({ agents, missing_agents }) {
  /** @type {[string, Item["tone"]][]} */
  const states = [
    ["unreachable", "error"],
    ["disconnected", "warning"],
    ["draining", "info"],
  ];
  /** @type {Item[]} */
  const items = states
    .filter(([state]) => agents[state])
    .map(([state, tone]) => ({
      tone,
      text: `${plural(agents[state], "agent is", "agents are")} ${state}.`,
      more: link("Show agents", ["agents"], { state }),
    }));
  if (missing_agents) {
    const text = `${plural(missing_agents, "agent")} went missing at the same time, so none is marked unreachable. Check the network.`;
    items.push({ tone: "error", text });
  }
  if (!agents.active) {
    items.push({
      tone: "warning",
      text: "No agent is active, so no task can start.",
      more: link("Show agents", ["agents"]),
    });
  }
  return items;
}

/** @param {Overview} overview @returns {Item[]} */
function ofWorkload({ jobs, frameworks, recent_task_failures }) {
  /** @type {Item[]} */
  const items = (jobs?.troubled ?? []).map(({ id, state, reason, ...job }) => ({
    tone: "warning",
    text: `${state === "failed" ? `Job ${qualified(job)} has failed` : `Service ${qualified(job)} is missing instances`}${reason ? `: ${reason}` : "."}`,
    more: link("Show job", ["jobs", id]),
  }));
  const further = jobs ? jobs.troubled_count - jobs.troubled.length : 0;
  /** @type {[unknown, string, Child][]} */
  const others = [
    [!jobs, "The job queue does not respond.", null],
    [
      further,
      `${plural(further, "more job has", "more jobs have")} problems.`,
      link("Show jobs", ["jobs"], { state: "degraded,failed", runs: 1 }),
    ],
    [
      recent_task_failures,
      `${plural(recent_task_failures, "task")} failed in the last hour.`,
      link("Show tasks", ["tasks"], { state: "failed,lost" }),
    ],
    [
      frameworks.disconnected,
      `${plural(frameworks.disconnected, "framework is", "frameworks are")} disconnected.`,
      link("Show frameworks", ["frameworks"], { state: "disconnected" }),
    ],
  ];
  for (const [applies, text, more] of others)
    if (applies) items.push({ tone: "warning", text, more });
  return items;
}

/** @param {Overview} overview @returns {Item[]} */
function ofUpkeep({ overdue_certificates, backup: { last_ms, interval_ms } }) {
  const texts = [];
  if (overdue_certificates) {
    texts.push(
      `${plural(overdue_certificates, "certificate is", "certificates are")} overdue for renewal. See caprock cert list.`,
    );
  }
  if (interval_ms && now() - (last_ms ?? 0) > 2 * interval_ms) {
    texts.push(
      `The leader's scheduled backup is overdue. ${last_ms ? `The last one was ${relative(last_ms)}.` : "None has been written."}`,
    );
  }
  return texts.map((text) => ({ tone: "warning", text }));
}

/** Names what the overview does not cover, if anything. @param {Overview} overview */
function unknown({ is_filtered, overdue_certificates }) {
  const team = selectedTeam();
  const parts = [
    is_filtered && (team ? `work outside the team ${team}` : "work that you may not see"),
    overdue_certificates === null && "certificates",
  ].filter(Boolean);
  return parts.length > 0 && `The state of ${parts.join(" and of ")} is unknown.`;
}

/** @param {Overview} overview @param {Quorum} [quorum] */
export function attention(overview, quorum) {
  const items = [
    ...(quorum ? ofQuorum(quorum) : []),
    ...ofAgents(overview),
    ...ofWorkload(overview),
    ...ofUpkeep(overview),
  ];
  const caveat = unknown(overview);
  if (items.length === 0) {
    if (!quorum) return notice("info", "Checking the members…");
    if (caveat) return notice("info", `No problem was found in this view. ${caveat}`);
    return notice("ok", "Nothing needs attention.");
  }
  items.sort((a, b) => SEVERITIES.indexOf(a.tone) - SEVERITIES.indexOf(b.tone));
  return card(
    "Needs attention",
    h(
      "ul.feed",
      null,
      items.map(({ tone, text, more }) =>
        h(
          "li",
          null,
          h("span.severity", { class: tone }, icon(tone)),
          h("span.clipped", { title: text }, text),
          more,
        ),
      ),
    ),
    caveat && muted(caveat),
  );
}
