// Submits a job from a form or from JSON, or edits an existing one.

import { link, loaded, pageHeader, tabs } from "../components/basics.js";
import { confirm, field, toast } from "../components/dialog.js";
import { getJson, messageOf, send } from "../lib/api.js";
import { h, submitted } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { href, withQuery } from "../lib/router.js";
import { session } from "../lib/session.js";

const EXAMPLE = {
  name: "web",
  user: "nobody",
  command: "python3 -m http.server $PORT0",
  count: 2,
  cpus: 0.1,
  mem: 64,
  ports: 1,
  service: { health: { http: "/" } },
};

/** @param {unknown} jobs one job or a list */
function review(jobs) {
  const names = [jobs]
    .flat()
    .map((job) => Object(job).name)
    .join(", ");
  confirm({
    title: `Submit ${names}`,
    text: "If a service or a schedule with this name exists, it is updated to this definition.",
    verb: "Submit",
    done: `${names} was submitted.`,
    run: async () => {
      /** @type {{ids: number[]}} */
      const { ids } = await send("POST", "jobs", jobs);
      location.hash = href(ids.length === 1 ? ["jobs", ids[0]] : ["jobs"]);
    },
  });
}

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
  return {
    name: name.trim(),
    user: user.trim(),
    command: command.replaceAll("\r\n", "\n"),
    image: image.trim() || undefined,
    count: Number(count),
    cpus: Number(cpus),
    mem: Number(mem),
    ports: Number(ports),
    env: env.split(/\r?\n/).filter((line) => line.trim()),
    schedule: schedule.trim() || undefined,
    service: kind === "service" ? { health: health ? { http: health } : undefined } : undefined,
  };
}

/** @param {(values: Record<string, string>) => unknown} read @param {...Child} fields */
function form(read, ...fields) {
  const onsubmit = (/** @type {Event} */ event) => {
    const values = submitted(event);
    try {
      review(read(values));
    } catch (error) {
      toast("error", messageOf(error));
    }
  };
  return h(
    "form.card.padded.form",
    { onsubmit },
    fields,
    h("footer", null, h("button.button.primary", null, "Review and submit")),
  );
}

function fieldsForm() {
  const input = (/** @type {string} */ name, /** @type {object} */ more = {}) =>
    h("input", { name, autocomplete: "off", spellcheck: "false", ...more });
  const numeric = (/** @type {string} */ name, /** @type {number} */ value, step = "1") =>
    input(name, { type: "number", min: 0, step, required: true, value });
  const kinds = [
    ["service", "Service: keeps running"],
    ["batch", "Batch: runs to completion"],
  ];
  return form(
    jobOf,
    h(
      "div.fields",
      null,
      field("Name", input("name", { required: true })),
      field(
        "Kind",
        h(
          "select",
          { name: "kind" },
          kinds.map(([value, text]) => h("option", { value }, text)),
        ),
      ),
      field(
        "Run as user",
        input("user", { required: true, value: session.info?.principal ?? "nobody" }),
        "An account on the agents.",
      ),
    ),
    field(
      "Command",
      h("textarea", { name: "command", rows: 3, spellcheck: "false" }),
      "A shell command. It can be empty if the image has an entrypoint.",
    ),
    h(
      "div.fields",
      null,
      field("Count", numeric("count", 1)),
      field("CPUs per task", numeric("cpus", 0.1, "any")),
      field("Memory per task, MiB", numeric("mem", 128)),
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
    field(
      "Environment",
      h("textarea", { name: "env", rows: 2, spellcheck: "false" }),
      "One NAME=value on each line.",
    ),
  );
}

/** @param {unknown} job */
function jsonForm(job) {
  const editor = h("textarea", {
    name: "text",
    rows: 22,
    spellcheck: "false",
    value: JSON.stringify(job, null, 2),
  });
  return form(
    ({ text }) => JSON.parse(text),
    field("Definition", editor, "One job or a list of jobs, with the fields of a job file."),
  );
}

/** @param {Route} route @returns {View} */
export function submitPage({ query: { from } }) {
  const header = pageHeader(from ? `Edit job #${from}` : "Submit a job", {
    parent: link("Jobs", ["jobs"]),
  });
  if (!from)
    return {
      title: "Submit",
      body: [header, tabs({ Form: fieldsForm, JSON: () => jsonForm(EXAMPLE) })],
    };
  // The definition is loaded once, because an update would overwrite the user's edits.
  /** @type {import("../lib/live.js").Live<{job: JobDetail}>} */
  const source = live(
    "job",
    from,
    async (signal, previous) =>
      previous ?? getJson(withQuery("console/jobs", { id: from, limit: 1 }), { signal }),
  );
  return { title: "Edit", body: [header, loaded(source, ({ job }) => jsonForm(job.spec))] };
}
