// The members of the quorum, and the timeline of their elections.

import {
  ago,
  badge,
  button,
  card,
  clipped,
  empty,
  link,
  loaded,
  muted,
} from "../../components/basics.js";
import { confirm, field } from "../../components/dialog.js";
import { table } from "../../components/table.js";
import { now, send } from "../../lib/api.js";
import { may } from "../../lib/cluster.js";
import { h } from "../../lib/dom.js";
import { dateTime, duration, number, plural } from "../../lib/format.js";
import { liveJson } from "../../lib/live.js";

const EVENTS_LOADED = 24;
const ELECTIONS_LISTED = 4;
const COLOURS = 8;

/** @type {Record<string, string>} */
const CAUSES = {
  started: "the cluster started",
  leader_exited: "the leader exited",
  leader_timeout: "the leader stopped responding",
  leader_disconnected: "the leader disconnected",
  quorum_regained: "the quorum was regained",
  transfer: "leadership was transferred",
};

/** @param {Member[]} candidates */
function transferLeadership(candidates) {
  const options = candidates.map(({ id, address }) =>
    h("option", { value: id }, `Member ${id} (${address})`),
  );
  confirm({
    title: "Transfer leadership",
    text: "The chosen member becomes the leader. Tasks keep running, and outstanding offers are rescinded.",
    fields: field("New leader", h("select", { name: "to" }, options)),
    verb: "Transfer",
    done: "Leadership was transferred.",
    run: ({ to }) => send("POST", "quorum/transfer-leader", { to: Number(to) }),
  });
}

/** @type {import("../../components/table.js").Column<Member>[]} */
const COLUMNS = [
  {
    title: "Member",
    cell: ({ id, address }) => [h("strong", null, id), muted(`\u2002${address}`)],
  },
  { title: "Role", cell: ({ status }) => badge(status?.role ?? "unreachable") },
  { title: "Term", kind: "number", cell: ({ status }) => status?.term ?? "–" },
  {
    title: "Lag",
    kind: "number",
    // A leader that has never reached a member counts its whole log as that member's lag.
    cell: ({ status, lag_entries }) =>
      !status || lag_entries === null ? "–" : plural(lag_entries, "entry", "entries"),
  },
  {
    title: "Fsync p99",
    kind: "number",
    cell: ({ status }) => (status ? `${status.fsync_p99_ms || "<1"} ms` : "–"),
  },
  { title: "Version", cell: ({ status }) => status?.version ?? "–" },
];

/** @param {Quorum} quorum */
function tolerance({ failure_tolerance }) {
  if (failure_tolerance === null) return h("span.badge.error", null, "no leader");
  if (failure_tolerance === 0) return h("span.badge.warning", null, "tolerates no failure");
  return h("span.badge.ok", null, `tolerates ${plural(failure_tolerance, "failure")}`);
}

/** @param {import("../../lib/live.js").Live<Quorum>} source */
export function membersCard(source) {
  const quorum = source.data;
  const candidates =
    quorum?.members.filter((it) => it.voter && it.status?.role === "follower") ?? [];
  return card(
    "Quorum",
    loaded(source, ({ members }) => table(COLUMNS, members)),
    [
      quorum && tolerance(quorum),
      may().transfer &&
        candidates.length > 0 &&
        button("Transfer leadership", () => transferLeadership(candidates), "small"),
    ],
  );
}

/** @param {ClusterEvent} election */
const colourOf = (election) => `series-${Number(election.attributes.member) % COLOURS}`;

/** Shows each leader and how long it led. @param {ClusterEvent[]} elections */
function timeline(elections) {
  const terms = elections.map((election, index) => {
    const lengthMs = (elections[index + 1]?.time_ms ?? now()) - election.time_ms;
    const { member, term } = election.attributes;
    const title = `Member ${member} led term ${term} for ${duration(lengthMs)}`;
    return h(
      "span",
      { class: colourOf(election), style: { flex: Math.max(lengthMs, 1) }, title },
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

/** @param {ClusterEvent} election */
function electionLine(election) {
  const { member, term, cause, leaderless_ms } = election.attributes;
  const gap = leaderless_ms && `; no leader for ${number(Number(leaderless_ms))} ms`;
  return h(
    "li",
    null,
    h("i.dot", { class: colourOf(election) }),
    h("strong", null, `Member ${member}, term ${term}`),
    clipped(`${CAUSES[cause] ?? cause ?? ""}${gap ?? ""}`),
    muted(ago(election.time_ms)),
  );
}

export function electionsCard() {
  /** @type {import("../../lib/live.js").Live<EventPage>} */
  const source = liveJson(
    "events",
    { kind: "election", limit: EVENTS_LOADED },
    { name: "elections" },
  );
  const body = loaded(source, (page) => {
    const events = page.events.filter(({ action }) => action === "elected");
    if (events.length === 0)
      return empty("No elections recorded", "The next one will appear here.");
    return [
      timeline(events),
      h("ul.feed", null, events.slice(-ELECTIONS_LISTED).toReversed().map(electionLine)),
    ];
  });
  return card("Elections", body, link("All elections", ["events"], { kind: "election" }));
}
