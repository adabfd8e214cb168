// The last elections, and the timeline of their leaders.

import { now } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { dateTime, duration } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { periodsOf } from "../lib/periods.js";
import { colourOf } from "../lib/quorum.js";
import { card, empty, link, loaded } from "./basics.js";

const EVENTS_LOADED = 24;

/** @param {ClusterEvent} election */
export function causeOf({ attributes: { cause, previous_leader, missing } }) {
  const leader = previous_leader ? `member ${previous_leader}` : "the leader";
  const members = missing?.split(",") ?? [];
  const noun = members.length === 1 ? "member" : "members";
  /** @type {Record<string, string>} */
  const causes = {
    started: "the cluster started",
    leader_exited: `${leader} exited`,
    leader_timeout: `${leader} stopped responding`,
    leader_disconnected: `${leader} disconnected`,
    leader_stalled: `${leader} hung or was paused`,
    quorum_regained: missing ? `no quorum without ${noun} ${members.join(", ")}` : "no quorum",
    transfer: `${leader} transferred leadership`,
  };
  return causes[cause] ?? cause ?? "";
}

/** For how long the cluster had no leader, if the winner knows. @param {ClusterEvent} election */
export function gapOf({ attributes: { leaderless_ms } }) {
  if (!leaderless_ms) return undefined;
  const ms = Number(leaderless_ms);
  if (ms < 1000) return `${ms} ms`;
  return ms < 60_000 ? `${(ms / 1000).toFixed(1)} s` : duration(ms);
}

/** Shows each leader, and the times without one. @param {ClusterEvent[]} elections */
function timeline(elections) {
  const periods = periodsOf(elections, now());
  const terms = periods.map(({ election, isLed, lengthMs }) => {
    const { member, term } = election.attributes;
    const style = { flex: Math.max(lengthMs, 1) };
    if (!isLed) {
      const title = `No leader for ${gapOf(election) ?? "an unknown time"}: ${causeOf(election)}`;
      return h("span.leaderless", { style, title });
    }
    const title = `Member ${member} led term ${term} for ${duration(lengthMs)}`;
    return h("span", { class: colourOf(member), style, title }, member);
  });
  return h(
    "div.padded",
    null,
    h("div.timeline", null, terms),
    h("div.spread", null, h("small", null, dateTime(periods[0].beginMs)), h("small", null, "now")),
  );
}

/**
 * @param {(elections: ClusterEvent[]) => Child} list receives the newest first
 * @param {number} [intervalMs]
 */
export function electionsCard(list, intervalMs) {
  const query = { kind: "election", limit: EVENTS_LOADED };
  /** @type {import("../lib/live.js").Live<EventPage>} */
  const source = liveJson("events", query, { name: "elections", intervalMs });
  const body = loaded(source, ({ events }) => {
    const elections = events.filter(({ action }) => action === "elected" || action === "resumed");
    if (elections.length === 0) {
      return empty("No elections recorded", "The next one will appear here.");
    }
    return [timeline(elections), list(elections.toReversed())];
  });
  return card("Elections", body, link("All elections", ["events"], { kind: "election" }));
}
