// Roles with their weights and quotas, and one role.

import { badge, card, code, facts, link, loaded, muted, pageHeader } from "../components/basics.js";
import { explainCard } from "../components/explain.js";
import { consumption, quotaTable } from "../components/quota.js";
import { list, listQuery } from "../components/table.js";
import { TEAM_COLUMN, teamFact } from "../components/teams.js";
import { h } from "../lib/dom.js";
import { amount, number, resourceName, resources } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { selectedTeam } from "../lib/teams.js";

/** @param {Counts} amounts */
const describe = (amounts) =>
  Object.entries(amounts)
    .map(([name, value]) => `${resourceName(name)} ${amount(name, value)}`)
    .join(", ") || muted("–");

/** @type {import("../components/table.js").Column<Role>[]} */
const COLUMNS = [
  {
    title: "Role",
    sort: "name",
    kind: "label",
    cell: (role) => link(role.name === "*" ? "* (default)" : role.name, ["roles", role.name]),
  },
  TEAM_COLUMN,
  { title: "Quota", cell: (role) => badge(role.state) },
  { title: "Weight", sort: "-weight", kind: "number", cell: (role) => number(role.weight) },
  {
    title: "Frameworks",
    sort: "-frameworks",
    kind: "number",
    cell: (role) => number(role.framework_count),
  },
  { title: "CPUs", sort: "-cpus", cell: (role) => consumption(role, "cpus") },
  { title: "Memory", sort: "-mem", cell: (role) => consumption(role, "mem") },
  {
    title: "GPUs",
    sort: "-gpus",
    cell: (role) => consumption(role, "gpus"),
    isShown: (roles) => roles.some(({ consumed, limits }) => consumed.gpus > 0 || "gpus" in limits),
  },
  { title: "Guarantees", kind: "wrap", cell: (role) => describe(role.guarantees) },
];

/** @returns {View} */
export function rolesPage() {
  const team = selectedTeam();
  /** @type {import("../lib/live.js").Live<Page<Role>>} */
  const source = liveJson("console/roles", { ...listQuery(), team });
  const advice = [
    "A role appears when a framework uses it, or after ",
    code("caprock quota set"),
    ".",
  ];
  const note = "Bars show consumption against the limit. Roles include their subroles.";
  const content = list(source, { noun: "roles", advice, layout: COLUMNS, team, note });
  return { title: "Roles", body: [pageHeader("Roles and quotas"), content] };
}

/** Only a top-level role can have a quota. @param {Role} role */
function quotaCard(role) {
  const [top] = role.name.split("/");
  const note = muted("counts towards any quota of ", link(top, ["roles", top]));
  return card("Quota", quotaTable(role), top !== role.name && note);
}

/** @param {Role} role */
function details(role) {
  return [
    pageHeader(role.name, { parent: link("Roles", ["roles"]), status: badge(role.state) }),
    h(
      "section.card",
      null,
      facts([
        teamFact(role),
        ["Weight", number(role.weight)],
        ["Frameworks", number(role.framework_count)],
        ["Allocated", resources(role.allocated)],
        ["Reserved", resources(role.reserved)],
      ]),
    ),
    quotaCard(role),
    explainCard({ role: role.name }),
  ];
}

/** @param {Route} route @returns {View} */
export function rolePage({ path: [, id] }) {
  /** @type {import("../lib/live.js").Live<Role>} */
  const role = liveJson("console/roles", { id });
  return { title: id, body: loaded(role, details) };
}
