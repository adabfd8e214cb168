// The secrets and the jobs that use them. No route returns a value.

import { restriction } from "../components/access.js";
import { ago, badge, button, code, link, muted, pageHeader } from "../components/basics.js";
import { confirm, field } from "../components/dialog.js";
import { list, listQuery } from "../components/table.js";
import { TEAM_COLUMN } from "../components/teams.js";
import { send } from "../lib/api.js";
import { cluster, may } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { withQuery } from "../lib/router.js";
import { hasTeams, selectedTeam, teams } from "../lib/teams.js";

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

/** Removes the line break after a value of one line, as `caprock secret set` does. @param {string} value */
const withoutLineBreak = (value) => value.replace(/^([^\n]*)\n$/, "$1");

/** @param {string[]} choices the teams, of which a cluster without teams has none */
function setSecret(choices) {
  const plain = { required: true, autocomplete: "off", spellcheck: "false" };
  const options = choices.map((value) => h("option", { value }, value));
  confirm({
    title: "Set a secret",
    text: "This replaces a secret with the same name. Running tasks keep the old value until they are restarted.",
    fields: [
      hasTeams() && field("Team", h("select", { name: "team" }, options)),
      field("Name", h("input", { name: "name", ...plain })),
      field(
        "Value",
        h("textarea", { name: "value", rows: 4, ...plain }),
        "It cannot be shown again. A line break after a single line is removed.",
      ),
    ],
    verb: "Set",
    done: "The secret was set.",
    run: async ({ team, name, value }) => {
      // A browser resolves these names as parts of the path.
      if (/^\.{0,2}$/.test(name.trim())) throw new Error("Enter the name of a secret.");
      const path = withQuery(`secrets/${encodeURIComponent(name.trim())}`, { team });
      return send("PUT", path, withoutLineBreak(value.replaceAll("\r\n", "\n")));
    },
  });
}

/** @param {string} [only] the selected team */
function setButton(only) {
  const choices = teams().filter(({ name, set_secrets }) => set_secrets && (only ?? name) === name);
  const isAllowed = teams().length > 0 ? choices.length > 0 : may().set_secrets;
  return (
    isAllowed && button("Set secret", () => setSecret(choices.map(({ name }) => name)), "primary")
  );
}

/** @returns {View} */
export function secretsPage() {
  const team = selectedTeam();
  /** @type {import("../lib/live.js").Live<Page<Secret>>} */
  const source = liveJson("console/secrets", { ...listQuery(), team });
  const actions = setButton(team);
  const closed = teams().filter(
    ({ name, viewer, set_secrets }) => viewer && !set_secrets && (team ?? name) === name,
  );
  const restrictions =
    closed.length > 0
      ? closed.map(({ name }) => restriction("see or set its secrets", name))
      : cluster.quorum && !actions && restriction("set secrets", team);
  const content = list(source, {
    noun: "secrets",
    isPartial: Boolean(restrictions),
    advice: actions && [
      "Create one with ",
      code(`caprock secret set NAME${team ? ` --team ${team}` : ""}`),
      ". You see those that you may use.",
    ],
    layout: COLUMNS,
    team,
    note: "Values are never shown. Tasks of other frameworks may use a secret too.",
  });
  return { title: "Secrets", body: [pageHeader("Secrets", { actions }), restrictions, content] };
}
