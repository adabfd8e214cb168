// The last elections, and the timeline of their leaders.

import { now } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { dateTime, duration } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { colourOf } from "../lib/quorum.js";
import { card, empty, link, loaded } from "./basics.js";

const EVENTS_LOADED = 24;

/** @param {ClusterEvent} election */
export function causeOf({ attributes: { cause, previous_leader } }) {
  const leader = previous_leader ? `member ${previous_leader}` : "the leader";
  /** @type {Record<string, string>} */
  const causes = {
    started: "the cluster started",
    leader_exited: `${leader} exited`,
    leader_timeout: `${leader} stopped responding`,
    leader_disconnected: `${leader} disconnected`,
    quorum_regained: "the quorum was regained",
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

/** Shows each leader and how long it led. @param {ClusterEvent[]} elections */
function timeline(elections) {
  const terms = elections.map((election, index) => {
    const lengthMs = (elections[index + 1]?.time_ms ?? now()) - election.time_ms;
    const { member, term } = election.attributes;
    const title = `Member ${member} led term ${term} for ${duration(lengthMs)}`;
    return h(
      "span",
      { class: colourOf(member), style: { flex: Math.max(lengthMs, 1) }, title },
      member,
    );
  });
  return h(
    "div.padded",
    null,
    h("div.timeline", null, terms),
    h(
      "div.spread",
      null,
      h("small", null, dateTime(elections[0].time_ms)),
      h("small", null, "now"),
    ),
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
    const elections = events.filter(({ action }) => action === "elected");
    if (elections.length === 0) {
      return empty("No elections recorded", "The next one will appear here.");
    }
    return [timeline(elections), list(elections.toReversed())];
  });
  return card("Elections", body, link("All elections", ["events"], { kind: "election" }));
}
