// Submits a job from a form or from JSON, or edits an existing one.

import { link, loaded, notice, pageHeader, tabs } from "../components/basics.js";
import { field } from "../components/dialog.js";
import { getJson, messageOf } from "../lib/api.js";
import { h, submitted } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { redraw } from "../lib/redraw.js";
import { withQuery } from "../lib/router.js";
import { session } from "../lib/session.js";
import { definitionOf, review } from "./job/review.js";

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
  const onsubmit = async (/** @type {Event} */ event) => {
    const values = submitted(event);
    rejection = "";
    try {
      await review(read(values));
    } catch (error) {
      rejection = messageOf(error);
    }
    redraw();
  };
  const problem = rejection && notice("error", rejection);
  return h(
    "form.card.padded.form",
    { onsubmit },
    fields,
    problem && h("div", { role: "alert" }, problem),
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

/** @param {string} definition */
function jsonForm(definition) {
  const editor = h("textarea", {
    name: "text",
    rows: 22,
    spellcheck: "false",
    value: definition,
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
      body: [
        header,
        tabs({ Form: fieldsForm, JSON: () => jsonForm(JSON.stringify(EXAMPLE, null, 2)) }),
      ],
    };
  // The definition is loaded once, because an update would overwrite the user's edits.
  /** @type {import("../lib/live.js").Live<{job: JobDetail}>} */
  const source = live(
    "job",
    from,
    async (signal, previous) =>
      previous ?? getJson(withQuery("console/jobs", { id: from, limit: 1 }), { signal }),
  );
  return {
    title: "Edit",
    body: [header, loaded(source, ({ job }) => jsonForm(definitionOf(job)))],
  };
}
