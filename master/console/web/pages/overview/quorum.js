// The members of the quorum, and their last elections.

import { ago, badge, card, clipped, link, loaded, muted } from "../../components/basics.js";
import { causeOf, electionsCard, gapOf } from "../../components/elections.js";
import { tolerance, transferButton } from "../../components/quorum.js";
import { table } from "../../components/table.js";
import { h } from "../../lib/dom.js";
import { plural } from "../../lib/format.js";
import { colourOf, roleOf } from "../../lib/quorum.js";

const ELECTIONS_LISTED = 4;

/** @param {Quorum} quorum @returns {import("../../components/table.js").Column<Member>[]} */
const columns = (quorum) => [
  {
    title: "Member",
    cell: ({ id, address }) => [h("strong", null, id), muted(`\u2002${address}`)],
  },
  { title: "Role", cell: (member) => badge(roleOf(member, quorum)) },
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

/** @param {import("../../lib/live.js").Live<Quorum>} source */
export function membersCard(source) {
  const quorum = source.data;
  return card(
    "Quorum",
    loaded(source, (data) => table(columns(data), data.members)),
    quorum && [tolerance(quorum), transferButton(quorum, "small"), link("Watch", ["masters"])],
  );
}

/** @param {ClusterEvent} election */
function electionLine(election) {
  const { member, term } = election.attributes;
  const gap = gapOf(election);
  return h(
    "li",
    null,
    h("i.dot", { class: colourOf(member) }),
    h("strong", null, `Member ${member}, term ${term}`),
    clipped(causeOf(election) + (gap ? `; no leader for ${gap}` : "")),
    muted(ago(election.time_ms)),
  );
}

export const recentElectionsCard = () =>
  electionsCard((elections) =>
    h("ul.feed", null, elections.slice(0, ELECTIONS_LISTED).map(electionLine)),
  );
