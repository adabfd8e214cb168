// The masters, live: a diagram of the quorum, and its last elections. Any member can answer all
// requests of this page, so it stays current while there is no leader.

import { ago, loaded, pageHeader } from "../components/basics.js";
import { causeOf, electionsCard, gapOf } from "../components/elections.js";
import { tolerance, transferButton } from "../components/quorum.js";
import { table } from "../components/table.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { colourOf, leaderOf } from "../lib/quorum.js";
import { diagram } from "./masters/diagram.js";

const INTERVAL_MS = 500;
const ELECTIONS_LISTED = 8;

/** @type {import("../components/table.js").Column<ClusterEvent>[]} */
const COLUMNS = [
  {
    title: "New leader",
    cell: ({ attributes: { member } }) =>
      h(
        "span.with-icon",
        null,
        h("i.dot", { class: colourOf(member) }),
        h("strong", null, `Member ${member}`),
      ),
  },
  { title: "Term", kind: "number", cell: ({ attributes }) => attributes.term },
  { title: "Cause", kind: "fill", cell: causeOf },
  { title: "Without a leader", kind: "number", cell: (election) => gapOf(election) ?? "–" },
  { title: "When", kind: "number", cell: ({ time_ms }) => ago(time_ms) },
];

/** @param {Quorum} quorum */
function summary(quorum) {
  const leader = leaderOf(quorum);
  const voters = quorum.members.filter(({ voter }) => voter);
  const up = voters.filter(({ status }) => status).length;
  const majority = Math.floor(voters.length / 2) + 1;
  return [
    leader && `Member ${leader.id} leads term ${leader.status?.term}. `,
    `${up} of ${plural(voters.length, "voter")} ${up === 1 ? "responds" : "respond"}, `,
    `and the quorum needs ${majority}.`,
  ];
}

/** @returns {View} */
export function mastersPage() {
  /** @type {import("../lib/live.js").Live<Quorum>} */
  const source = liveJson("console/members", { probe: 1, figures: 1 }, { intervalMs: INTERVAL_MS });
  const quorum = source.data;
  const parts = quorum && {
    status: tolerance(quorum),
    subtitle: summary(quorum),
    actions: transferButton(quorum),
  };
  const body = [
    pageHeader("Masters", parts),
    h("section.card", { "aria-label": "Quorum" }, loaded(source, diagram)),
    electionsCard((elections) => table(COLUMNS, elections.slice(0, ELECTIONS_LISTED)), INTERVAL_MS),
  ];
  return { title: "Masters", body, needsNoLeader: true };
}
