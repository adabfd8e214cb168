// Submits a job from a form or from a job file, or edits an existing one.

import { restriction } from "../components/access.js";
import { button, link, loaded, notice, pageHeader, tabs } from "../components/basics.js";
import { field } from "../components/dialog.js";
import { editor } from "../components/editor.js";
import { ApiError, getJson, messageOf, send } from "../lib/api.js";
import { cluster } from "../lib/cluster.js";
import { fieldValue, h, submitted } from "../lib/dom.js";
import { draftOf } from "../lib/drafts.js";
import { live } from "../lib/live.js";
import { redraw } from "../lib/redraw.js";
import { setQuery, withQuery } from "../lib/router.js";
import { session } from "../lib/session.js";
import { DEFAULT_TEAM, hasTeams, qualified, selectedTeam, targets, teamOf } from "../lib/teams.js";
import { withoutVariables } from "../lib/yaml.js";
import { isUpdatable } from "./job/actions.js";
import { definitionOf, review } from "./job/review.js";

/** @typedef {import("../lib/drafts.js").Draft} Draft */
/** @typedef {import("./job/review.js").Submission} Submission */

const EXAMPLE = `name: web
command: python3 -m http.server $PORT0
count: 2
mem: 64MB
ports: 1
service:
  health: {http: /}
`;

/**
 * A login name is rarely an account on the agents. `caprock ui` knows the user that
 * `caprock job submit` would choose, and the ACLs or the team may allow only certain users.
 * @param {Target} target
 */
function defaultUser({ team = DEFAULT_TEAM, user }) {
  return team === DEFAULT_TEAM && user === "nobody" ? (session.info?.local_user ?? user) : user;
}

/** @param {Target} target @param {Target[]} choices */
function teamField({ team }, choices) {
  const names = choices.map((choice) => choice.team);
  const onchange = (/** @type {Event} */ event) => setQuery({ team: fieldValue(event) });
  const options = names.map((value) => h("option", { value }, value));
  const props = { key: names.join(), value: team, disabled: names.length === 1, onchange };
  return hasTeams() && field("Team", h("select", props, options));
}

/** Why the last submission was rejected. */
let rejection = "";
addEventListener("hashchange", () => {
  rejection = "";
});

/** @param {Record<string, string>} values */
function jobOf({
  name,
  kind,
  command,
  image,
  user,
  count,
  cpus,
  mem,
  ports,
  health,
  schedule,
  env,
}) {
  if (health && kind !== "service") throw new Error("Only a service can have a health check.");
  if (!command.trim() && !image.trim()) throw new Error("Enter a command or a container image.");
  return {
    name: name.trim(),
    user: user.trim(),
    command: command.replaceAll("\r\n", "\n"),
    image: image.trim() || undefined,
    count: count ? Number(count) : undefined,
    cpus: Number(cpus),
    mem: Number(mem) || mem.trim(),
    ports: Number(ports),
    env: env.split(/\r?\n/).filter((line) => line.trim()),
    schedule: schedule.trim() || undefined,
    service: kind === "service" ? { health: health ? { http: health } : undefined } : undefined,
  };
}

/** @param {string} text @returns {Promise<{jobs: Definition[], warnings?: string[]}>} */
const parse = (text) => send("POST", "console/job-file", { text, user: "" });

/** The label of each field that an error can name. @type {Record<string, string>} */
const LABELS = {
  name: "Name",
  user: "Run as user",
  command: "Command",
  image: "Container image",
  count: "Count",
  cpus: "CPUs per task",
  mem: "Memory per task",
  ports: "Ports per task",
  env: "Environment",
  schedule: "Schedule",
  service: "Health check path",
};

/**
 * Reads the form as a job file, so that it gets the checks and messages of the CLI. Each field has
 * its own line, by which the message finds its label.
 * @param {Record<string, string>} values
 */
async function readFields(values) {
  const fields = Object.entries(jobOf(values)).filter(([, value]) => value !== undefined);
  const lines = fields.map(([name, value]) => `"${name}": ${JSON.stringify(value)}`);
  const reword = (/** @type {string} */ message) => {
    const [, line, text] = message.match(/^Job file:(\d*):? (.*?)(?: \(in '.*\))?$/s) ?? [];
    if (!text) return message;
    const [prefix = "", named] = text.match(/^(\w+)[\w.]*: /) ?? [];
    if (named in LABELS) return `${LABELS[named]}: ${text.slice(prefix.length)}`;
    // The first line also stands for the whole job.
    return Number(line) > 1 ? `${LABELS[fields[Number(line) - 1][0]]}: ${text}` : text;
  };
  const file = withoutVariables(`{${lines.join(",\n")}}`);
  const { jobs, warnings } = await parse(file).catch((error) => {
    throw new ApiError(error.status, reword(error.message));
  });
  return { jobs, warnings: warnings?.map(reword) };
}

/**
 * @param {Target} target
 * @param {Draft} draft
 * @param {(values: Record<string, string>) => Promise<Pick<Submission, "jobs" | "warnings" | "edited">>} read
 * @param {...Child} fields
 */
function form({ team }, draft, read, ...fields) {
  const onsubmit = async (/** @type {Event} */ event) => {
    const values = submitted(event);
    rejection = "";
    try {
      await review({ ...(await read(values)), team, onAccepted: draft.discard });
    } catch (error) {
      rejection = messageOf(error);
    }
    redraw();
  };
  const hasDraft = Object.keys(draft.values).length > 0;
  const problem = rejection && notice("error", rejection);
  return h(
    "form.card.padded.form",
    { key: draft.key, "data-draft": draft.key, onsubmit, oninput: redraw },
    fields,
    problem && h("div", { role: "alert" }, problem),
    h(
      "footer",
      null,
      hasDraft && button("Discard changes", draft.discard),
      h("button.button.primary", null, "Review and submit"),
    ),
  );
}

/** @param {Target} target @param {Target[]} choices */
function fieldsForm(target, choices) {
  const draft = draftOf("form");
  const control = (
    /** @type {string} */ tag,
    /** @type {string} */ name,
    /** @type {Record<string, unknown>} */ more,
  ) =>
    h(tag, { name, spellcheck: "false", ...more, value: draft.values[name] ?? more.value ?? "" });
  const input = (/** @type {string} */ name, more = {}) =>
    control("input", name, { autocomplete: "off", ...more });
  const numeric = (/** @type {string} */ name, /** @type {number} */ value, step = "1") =>
    input(name, { type: "number", min: 0, step, required: true, value });
  const kinds = [
    ["batch", "Batch: runs to completion"],
    ["service", "Service: keeps running"],
  ];
  return form(
    target,
    draft,
    readFields,
    h(
      "div.fields",
      null,
      teamField(target, choices),
      field("Name", input("name", { required: true })),
      field(
        "Kind",
        h(
          "select",
          { name: "kind", value: draft.values.kind ?? "batch" },
          kinds.map(([value, text]) => h("option", { value }, text)),
        ),
      ),
      field(
        "Run as user",
        input("user", { required: true, value: defaultUser(target) }),
        "An account on the agents.",
      ),
    ),
    field(
      "Command",
      control("textarea", "command", { rows: 3 }),
      "A shell command. It can be empty if the image has an entrypoint.",
    ),
    h(
      "div.fields",
      null,
      field(
        "Count",
        input("count", { type: "number", min: 0, placeholder: "1" }),
        "If it is empty, an existing service keeps its number.",
      ),
      field("CPUs per task", numeric("cpus", 0.1, "any")),
      field("Memory per task", input("mem", { required: true, value: 128 }), "In MiB, or as 2GB."),
      field("Ports per task", numeric("ports", 0), "Available as $PORT0, $PORT1."),
    ),
    h(
      "div.fields",
      null,
      field("Container image", input("image", { placeholder: "optional" })),
      field(
        "Health check path",
        input("health", { placeholder: "optional" }),
        "For a service with a port, such as /health.",
      ),
      field(
        "Schedule",
        input("schedule", { placeholder: "optional" }),
        "For a batch job: a cron expression in UTC.",
      ),
    ),
    field("Environment", control("textarea", "env", { rows: 2 }), "One NAME=value on each line."),
  );
}

/** Copies a chosen file into the editor. @param {Event} event @param {Draft} draft */
async function openFile({ currentTarget }, draft) {
  const { files } = /** @type {HTMLInputElement} */ (currentTarget);
  if (!files?.[0]) return;
  const bytes = new Uint8Array(await files[0].arrayBuffer());
  const encoding = bytes[0] === 0xff ? "utf-16le" : bytes[0] === 0xfe ? "utf-16be" : "utf-8";
  try {
    draft.set("text", new TextDecoder(encoding, { fatal: true }).decode(bytes));
    rejection = "";
  } catch {
    // Guessing a code page could silently change a command.
    draft.set("text", "");
    rejection = `${files[0].name} is not UTF-8. Save it as UTF-8, and open it again.`;
  }
  redraw();
}

/** @typedef {JobDetail["spec"] & Owned & {user?: string}} Definition */

/** A page cannot read the user's directories. @param {Definition} job */
function checkWorkspace({ name, workspace }) {
  if (workspace === undefined || workspace.startsWith("sha256:")) return;
  throw new Error(
    `The console cannot upload the directory '${workspace}' of the job ${name}. Submit it with ` +
      "caprock job submit or from Python, or copy the workspace sha256:… of an earlier job.",
  );
}

/**
 * An update keeps the user of its service or schedule, because another user would replace the
 * instances and be unable to read their data.
 * @param {Definition} job
 * @param {Target} target
 */
async function presentUser({ name, team, service, schedule }, target) {
  if (!service && !schedule) return undefined;
  /** @type {Job[]} */
  const found = await getJson(withQuery("jobs", { name, team: team ?? target.team }));
  return found.find((it) => it.name === name && it.kind !== "batch")?.user;
}

/**
 * @param {string} definition
 * @param {Draft} draft
 * @param {Target} target
 * @param {Target[]} choices
 * @param {Submission["edited"]} [edited]
 */
function fileForm(definition, draft, target, choices, edited) {
  const value = draft.values.text ?? definition;
  const wrongLine = Number(rejection.match(/^Job file:(\d+)/)?.[1] ?? 0);
  const onchange = (/** @type {Event} */ event) => openFile(event, draft);
  const user = defaultUser(target);
  const read = async (/** @type {Record<string, string>} */ { text }) => {
    const { jobs, warnings } = await parse(text);
    jobs.forEach(checkWorkspace);
    for (const job of jobs) job.user ||= (await presentUser(job, target)) ?? user;
    return { jobs, warnings, edited };
  };
  const hint = `YAML or JSON, as for caprock job submit. New jobs without a user run as ${user}.`;
  return form(
    target,
    draft,
    read,
    teamField(target, choices),
    field("Definition", editor("text", value, wrongLine), hint),
    field("Open a file", h("input", { type: "file", accept: ".yaml,.yml,.json", onchange })),
  );
}

/** @param {string} [team] */
const refusal = (team) => restriction("submit jobs", team);

/** @param {string} [wanted] the team to use, unless one is selected */
function newJob(wanted) {
  const choices = targets(selectedTeam());
  const target = choices.find(({ team }) => team === wanted) ?? choices.at(0);
  if (!target) return refusal(selectedTeam());
  return tabs(
    {
      Form: () => fieldsForm(target, choices),
      File: () => fileForm(EXAMPLE, draftOf("file"), target, choices),
    },
    ["team"],
  );
}

/** The job stays in its team, whichever is selected. @param {JobDetail} job */
function existingJob(job) {
  const target = targets(teamOf(job)).at(0);
  if (!target) return refusal(teamOf(job));
  const draft = draftOf(`job ${job.id}`);
  const { text, revision = job.revision } = draft.values;
  // A draft can be older than the page.
  if (text && revision && !draft.values.revision) draft.set("revision", revision);
  const edited = isUpdatable(job) ? { id: job.id, name: qualified(job), revision } : undefined;
  return fileForm(definitionOf(job), draft, target, [target], edited);
}

/** @param {Route} route @returns {View} */
export function submitPage({ query: { from, team } }) {
  const header = (/** @type {string} */ text) =>
    pageHeader(text, { parent: link("Jobs", ["jobs"]) });
  if (!cluster.quorum || !from) {
    return { title: "Submit", body: [header("Submit a job"), cluster.quorum && newJob(team)] };
  }
  // The definition is loaded once, because an update would overwrite the user's edits.
  /** @type {import("../lib/live.js").Live<{job: JobDetail}>} */
  const source = live(
    "job",
    from,
    async (signal, previous) =>
      previous ?? getJson(withQuery("console/jobs", { id: from, limit: 1 }), { signal }),
  );
  const isCopy = source.data && !isUpdatable(source.data.job);
  const title = isCopy ? `Submit job #${from} again` : `Edit job #${from}`;
  return { title, body: [header(title), loaded(source, ({ job }) => existingJob(job))] };
}
