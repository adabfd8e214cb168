// Searches all kinds of objects.

import { card, empty, link, loaded, pageHeader } from "../components/basics.js";
import { table } from "../components/table.js";
import { number } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { selectedTeam } from "../lib/teams.js";
import { AGENT_COLUMNS } from "./agents.js";
import { FRAMEWORK_COLUMNS } from "./frameworks.js";
import { JOB_COLUMNS } from "./jobs.js";
import { TASK_COLUMNS } from "./tasks.js";

const SHOWN = 5;

/**
 * Returns nothing if nothing matches.
 * @template Row
 * @param {string} title
 * @param {import("../components/table.js").Column<Row>[]} columns
 * @param {string} q
 */
function results(title, columns, q) {
  const section = title.toLowerCase();
  /** @type {import("../lib/live.js").Live<Page<Row>>} */
  const source = liveJson(`console/${section}`, { q, limit: SHOWN, team: selectedTeam() });
  const matched = source.data?.matched;
  if (matched === 0) return null;
  const all = matched && link(`Show all ${number(matched)}`, [section], { q });
  return card(
    title,
    loaded(source, ({ rows }) => table(columns, rows)),
    all,
  );
}

/** @param {Route} route @returns {View} */
export function searchPage({ query: { q = "" } }) {
  const cards = [
    results("Jobs", JOB_COLUMNS, q),
    results("Agents", AGENT_COLUMNS, q),
    results("Frameworks", FRAMEWORK_COLUMNS, q),
    results("Tasks", TASK_COLUMNS, q),
  ];
  const nothing = empty(
    selectedTeam() ? `Nothing in the team ${selectedTeam()} matches` : "Nothing matches",
    "Search for a name, an ID, a host, an attribute or a label.",
  );
  return {
    title: "Search",
    body: [pageHeader(`Results for “${q}”`), cards.some(Boolean) ? cards : nothing],
  };
}
