// The jobs and frameworks that have the cluster's resources now.

import { card, code, link, loaded, muted } from "../../components/basics.js";
import { table } from "../../components/table.js";
import { TEAM_COLUMN } from "../../components/teams.js";
import { h } from "../../lib/dom.js";
import { amount, number, resourceName } from "../../lib/format.js";
import { liveJson } from "../../lib/live.js";
import { hasTeams, selectedTeam } from "../../lib/teams.js";

const HOLDERS_MAX = 20;

/** A holder, or a sum. @typedef {{id: string, label?: string, holder?: Holder, allocated: Amounts}} Row */

/** @param {Holder} holder */
const holderLink = ({ name, job, framework_id }) =>
  job === undefined
    ? [link(name, ["frameworks", framework_id]), muted(" framework")]
    : [link(name, ["jobs", job]), muted(` #${job}`)];

/** @param {Allocation} allocation @returns {Row[]} */
function rowsOf({ holders, omitted, hidden, unallocated, total }) {
  const sum = (/** @type {string} */ label, /** @type {Amounts} */ allocated) => ({
    id: label,
    label,
    allocated,
  });
  const rest = [sum("Smaller jobs and frameworks", omitted), sum("Work of others", hidden)];
  return [
    ...holders.map((holder) => ({
      id: `${holder.framework_id} ${holder.job}`,
      holder,
      allocated: holder.allocated,
    })),
    ...rest.filter(({ allocated }) => Object.values(allocated).some(Boolean)),
    sum("Unallocated", unallocated),
    sum("Total", total),
  ];
}

/** @param {Allocation} allocation */
function holderTable(allocation) {
  const names = /** @type {const} */ (["cpus", "mem", "disk", "gpus"]);
  /** @type {import("../../components/table.js").Column<Row>[]} */
  const amounts = names.map((name) => ({
    title: resourceName(name),
    kind: "number",
    cell: ({ allocated }) => amount(name, allocated[name]),
    isShown: () => name !== "gpus" || allocation.total.gpus > 0,
  }));
  const shown = table(
    [
      {
        title: "Name",
        kind: "wrap",
        cell: ({ holder, label }) => (holder ? holderLink(holder) : muted(label)),
      },
      {
        title: "Team",
        kind: "label",
        cell: ({ holder }) => holder && TEAM_COLUMN.cell(holder),
        isShown: hasTeams,
      },
      { title: "User", kind: "label", cell: ({ holder }) => holder?.principal ?? holder?.user },
      { title: "Tasks", kind: "number", cell: ({ holder }) => holder && number(holder.tasks) },
      ...amounts,
    ],
    rowsOf(allocation),
  );
  const isCut = allocation.holders.length === HOLDERS_MAX;
  const note = muted(code("caprock usage --now"), " lists all of them.");
  return [shown, isCut && h("footer.pager", null, note)];
}

export function nowCard() {
  /** @type {import("../../lib/live.js").Live<Allocation>} */
  const source = liveJson("allocation", { limit: HOLDERS_MAX, team: selectedTeam() });
  return card("Allocated now", loaded(source, holderTable));
}
