// Shows the leader's verdict on the cluster's health, which `caprock status` also prints.

import { card, code, link, muted, notice } from "../../components/basics.js";
import { icon } from "../../components/icons.js";
import { h } from "../../lib/dom.js";
import { liveJson } from "../../lib/live.js";
import { selectedTeam } from "../../lib/teams.js";

/** @type {Record<string, "error" | "warning" | "info">} */
const TONES = { critical: "error", warning: "warning", ok: "info" };

/** The page for each kind of problem. @type {Record<string, [string, Query?]>} */
const PAGES = {
  agents_unreachable: ["agents", { state: "unreachable" }],
  agents_disconnected: ["agents", { state: "disconnected" }],
  agents_draining: ["agents", { state: "draining" }],
  agents_unhealthy: ["agents", { state: "unhealthy" }],
  agents_unconfined: ["agents"],
  agents_limited: ["agents"],
  no_active_agent: ["agents"],
  volumes_unusable: ["volumes"],
  restore_held: ["restore"],
  service_degraded: ["jobs", { state: "degraded" }],
  writers_waiting: ["agents"],
  schedule_stalled: ["jobs", { state: "scheduled" }],
  job_failed: ["jobs", { state: "failed", runs: 1 }],
  tasks_failed: ["tasks", { state: "failed,lost" }],
  offers_unanswered: ["frameworks"],
  frameworks_disconnected: ["frameworks", { state: "disconnected" }],
};

/** @param {Problem} problem */
function linkOf({ kind, subject }) {
  const [page, query] = PAGES[kind] ?? [];
  if (page === "jobs" && subject !== undefined) return link("Show job", [page, subject]);
  return page && link(`Show ${page}`, [page], query);
}

/** Turns a message into a sentence, with its commands as code. @param {string} message */
function sentence(message) {
  const parts = (message.charAt(0).toUpperCase() + message.slice(1)).split("`");
  return parts.map((part, index) => (index % 2 ? code(part) : part));
}

/** @param {Problem} problem */
function item(problem) {
  const tone = TONES[problem.status] ?? "warning";
  return h(
    "li",
    { key: `${problem.kind} ${problem.subject}` },
    h("span.severity", { class: tone }, icon(tone)),
    h("span.message", null, sentence(problem.message)),
    linkOf(problem),
  );
}

/** Names what the verdict does not cover, if anything. @param {Check[]} checks */
function caveatOf(checks) {
  const team = selectedTeam();
  const names = checks.filter(({ status }) => status === "unknown").map(({ name }) => name);
  const scope = team ? ` outside the team ${team}` : " that you may not see";
  const hidden = checks.find(({ name }) => name === "jobs")?.is_partial;
  if (hidden) return `The state of work${scope} is unknown.`;
  return names.length > 0 && `The state of some ${names.join(" and ")} is unknown.`;
}

/** The message about a member that is down includes the lost tolerance. @param {Problem[]} all */
function distinct(all) {
  const isDown = all.some(({ kind }) => kind === "member_down");
  return all.filter(({ kind }) => !isDown || kind !== "no_failure_tolerance");
}

export function attention() {
  /** @type {import("../../lib/live.js").Live<Verdict>} */
  const { data, error } = liveJson("status", { leader: 1, team: selectedTeam() });
  if (!data) {
    if (!error) return notice("info", "Checking the cluster…");
    return notice("warning", `The health of the cluster is unknown. ${error.message}`);
  }
  const all = distinct(data.checks.flatMap(({ problems }) => problems));
  const problems = Object.keys(TONES).flatMap((it) => all.filter(({ status }) => status === it));
  const caveat = caveatOf(data.checks);
  const list = h("ul.feed", null, problems.map(item));
  if (data.status !== "ok") {
    const status = h("span.badge", { class: TONES[data.status] }, data.status);
    return card("Needs attention", list, [caveat && muted(caveat), status]);
  }
  return [
    caveat
      ? notice("info", `No problem was found in this view. ${caveat}`)
      : notice("ok", "Nothing needs attention."),
    problems.length > 0 && card("Remarks", list),
  ];
}
