// What a restore or a recovery holds back until an administrator decides.

import { code, empty, link, loaded, notice, pageHeader } from "../components/basics.js";
import { table } from "../components/table.js";
import { h } from "../lib/dom.js";
import { liveJson } from "../lib/live.js";

/** The pages of the items that have one. @type {Record<string, string>} */
const PAGES = {
  job: "jobs",
  schedule: "jobs",
  agent: "agents",
  drain: "agents",
  framework: "frameworks",
};

/** @param {HeldItem} held */
function name({ item, kind, name }) {
  const page = PAGES[kind];
  return page ? link(name, [page, item.slice(kind.length + 1)]) : name;
}

/** @type {import("../components/table.js").Column<HeldItem>[]} */
const COLUMNS = [
  { title: "Item", kind: "wrap", cell: (it) => code(it.item) },
  { title: "Name", kind: "label", cell: name },
  { title: "Resolve", cell: (it) => it.action },
  { title: "Discard", cell: (it) => it.alternative },
  { title: "Why", kind: "wrap", cell: (it) => it.detail },
];

/** @typedef {{held: HeldItem[], warning?: string}} Status */

/** @param {Status} status */
function content({ held, warning }) {
  if (held.length === 0) return empty("Nothing is held", link("Go to the overview", []));
  const command = code("caprock restore resolve (ITEM... | --all) [--discard | --done]");
  return [
    warning && notice("warning", `${warning[0].toUpperCase()}${warning.slice(1)}.`),
    h("p", null, "Decide with ", command, "."),
    h("section.card", null, table(COLUMNS, held)),
  ];
}

/** @returns {View} */
export function restorePage() {
  /** @type {import("../lib/live.js").Live<Status>} */
  const source = liveJson("restore");
  return { title: "Held work", body: [pageHeader("Held work"), loaded(source, content)] };
}
