// The persistent volumes of all agents.

import { badge, code, link, muted, pageHeader } from "../components/basics.js";
import { list, listQuery } from "../components/table.js";
import { TEAM_COLUMN } from "../components/teams.js";
import { h } from "../lib/dom.js";
import { amount } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { taskName } from "../lib/task-names.js";
import { selectedTeam } from "../lib/teams.js";
import { taskHref } from "./tasks.js";

/** @param {Volume} volume */
function users({ tasks }) {
  const links = tasks.map((task) =>
    h("a", { href: taskHref(task), title: task.id }, taskName(task)),
  );
  return links.length > 0 ? h("span.links", null, links) : muted("–");
}

/** @type {import("../components/table.js").Column<Volume>[]} */
const COLUMNS = [
  { title: "Volume", sort: "id", kind: "wrap", cell: (it) => h("strong", null, it.id) },
  TEAM_COLUMN,
  { title: "State", sort: "state", cell: (it) => badge(it.state) },
  { title: "Size", sort: "-size", kind: "number", cell: (it) => amount("disk", it.size_mb) },
  {
    title: "Agent",
    sort: "agent",
    kind: "label",
    cell: (it) => link(it.hostname, ["agents", it.agent_id]),
  },
  { title: "Role", sort: "role", kind: "label", cell: (it) => link(it.role, ["roles", it.role]) },
  { title: "Used by", kind: "wrap", cell: users },
];

/** @returns {View} */
export function volumesPage() {
  const team = selectedTeam();
  /** @type {import("../lib/live.js").Live<Page<Volume>>} */
  const source = liveJson("console/volumes", { ...listQuery(), team });
  const content = list(source, {
    noun: "volumes",
    advice: ["A service gets one for each instance with the field ", code("volumes"), "."],
    layout: COLUMNS,
    team,
    note: ["An unused volume keeps its data until ", code("caprock volume destroy"), "."],
  });
  return { title: "Volumes", body: [pageHeader("Persistent volumes"), content] };
}
