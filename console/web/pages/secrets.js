// The secrets and the jobs that use them. No route returns a value.

import { ago, badge, code, link, muted, pageHeader } from "../components/basics.js";
import { list, listQuery } from "../components/table.js";
import { TEAM_COLUMN } from "../components/teams.js";
import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { selectedTeam } from "../lib/teams.js";

/** @param {Secret} secret */
function users({ jobs, job_count, state }) {
  if (job_count === 0) return muted(state === "in use" ? "jobs that you may not see" : "–");
  return h(
    "span.links",
    null,
    jobs.map(({ id, name }) => link(name, ["jobs", id])),
    job_count > jobs.length && muted(`and ${number(job_count - jobs.length)} more`),
  );
}

/** @type {import("../components/table.js").Column<Secret>[]} */
const COLUMNS = [
  { title: "Secret", sort: "name", kind: "label", cell: (it) => h("strong", null, it.name) },
  TEAM_COLUMN,
  { title: "State", cell: (it) => badge(it.state) },
  { title: "Version", kind: "number", cell: (it) => it.version },
  { title: "Updated", sort: "-updated", cell: (it) => ago(it.updated_ms) },
  { title: "By", kind: "label", cell: (it) => it.principal || muted("–") },
  { title: "Used by", kind: "wrap", cell: users },
];

/** @returns {View} */
export function secretsPage() {
  const team = selectedTeam();
  /** @type {import("../lib/live.js").Live<Page<Secret>>} */
  const source = liveJson("console/secrets", { ...listQuery(), team });
  const content = list(source, {
    noun: "secrets",
    advice: [
      "Create one with ",
      code(`caprock secret set NAME${team ? ` --team ${team}` : ""}`),
      ". You see those that you may use.",
    ],
    layout: COLUMNS,
    team,
    note: "Values are never shown. Tasks of other frameworks may use a secret too.",
  });
  return { title: "Secrets", body: [pageHeader("Secrets"), content] };
}
