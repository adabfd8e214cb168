// The events of the whole cluster.

import { pageHeader } from "../components/basics.js";
import { eventTable } from "../components/events.js";
import { searchField } from "../components/table.js";
import { fieldValue, h } from "../lib/dom.js";
import { setQuery } from "../lib/router.js";
import { selectedTeam } from "../lib/teams.js";

const KINDS =
  "agent alarm certificate deployment drain election framework job maintenance member quota reservation secret session task team token volume weight".split(
    " ",
  );

/** The choices of each filter, by parameter. @type {Record<string, string[][]>} */
const FILTERS = {
  kind: [["", "All kinds"], ...KINDS.map((kind) => [kind, kind])],
  severity: [
    ["", "All severities"],
    ["warning", "Warnings and errors"],
    ["error", "Errors"],
  ],
  since: [
    ["", "Any time"],
    ["1h", "Last hour"],
    ["24h", "Last 24 hours"],
    ["168h", "Last 7 days"],
  ],
};

/** @param {Route} route @returns {View} */
export function eventsPage({ query }) {
  const selects = Object.entries(FILTERS).map(([name, choices]) => {
    const onchange = (/** @type {Event} */ event) =>
      setQuery({ [name]: fieldValue(event), before: undefined });
    return h(
      "select",
      { "aria-label": name, value: query[name] ?? "", onchange },
      choices.map(([value, text]) => h("option", { value }, text)),
    );
  });
  const { kind, severity, since, q } = query;
  const content = h(
    "section.card",
    { "aria-label": "events" },
    h("div.toolbar", null, searchField("Search events"), selects),
    eventTable({ kind, severity, since, search: q, team: selectedTeam() }),
  );
  return { title: "Events", body: [pageHeader("Events"), content] };
}
