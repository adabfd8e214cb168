// Shows the team of an object, and switches between teams.

import { fieldValue, h } from "../lib/dom.js";
import { hasTeams, selectedTeam, selectTeam, teamOf, teams } from "../lib/teams.js";
import { link, muted } from "./basics.js";
import { icon } from "./icons.js";

/** @param {Owned} object */
const teamLink = (object) =>
  object.is_shared ? muted("all teams") : link(teamOf(object), ["teams", teamOf(object)]);

/** @type {import("./table.js").Column<Owned>} */
export const TEAM_COLUMN = { title: "Team", kind: "team", cell: teamLink, isShown: hasTeams };

/** @param {Owned} object @returns {[string, Child]} */
export const teamFact = (object) => ["Team", hasTeams() && teamLink(object)];

export function teamSwitcher() {
  if (!hasTeams()) return null;
  const names = teams().map(({ name }) => name);
  const choices = [...(names.length > 1 ? [""] : []), ...names];
  const onchange = (/** @type {Event} */ event) => selectTeam(fieldValue(event));
  return h(
    "span.with-icon.switcher",
    null,
    icon("teams"),
    h(
      "select",
      // Options that are updated in place would leave the selection at its old position.
      { key: names.join(), "aria-label": "Selected team", value: selectedTeam() ?? "", onchange },
      choices.map((name) => h("option", { value: name }, name || "All teams")),
    ),
  );
}
