// Shows what a submission would change before it is sent.

import { notice } from "../../components/basics.js";
import { changeList } from "../../components/changes.js";
import { confirm } from "../../components/dialog.js";
import { ifMatch, send } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { withWrittenDurations } from "../../lib/durations.js";
import { plural } from "../../lib/format.js";
import { href, withQuery } from "../../lib/router.js";
import { qualified } from "../../lib/teams.js";
import { toYaml, withoutVariables } from "../../lib/yaml.js";
import { inputList } from "./inputs.js";

const ACTIONS = { create: "is created", update: "is updated", unchanged: "is unchanged" };
/** @type {Record<string, string>} */
const KINDS = {
  batch: " as a batch job, which runs to completion",
  service: " as a service, which is restarted whenever it exits",
  scheduled: " as a schedule, which starts a batch job each time",
};

/** @param {string} verb @param {{tasks: number}[]} agents */
function placement(verb, agents) {
  const tasks = agents.reduce((total, agent) => total + agent.tasks, 0);
  return tasks > 0 && ` ${verb} ${plural(tasks, "task")} on ${plural(agents.length, "agent")}.`;
}

/** @param {Plan} plan */
function describe(plan) {
  const { action, kind = "", changes, starts, stops, evicts, unplaced, reason, notes } = plan;
  return [
    h(
      "p",
      null,
      h("strong", null, qualified(plan)),
      ` ${ACTIONS[action]}${action === "create" ? (KINDS[kind] ?? "") : ""}.`,
      plan.inputs && [" Reads ", inputList(plan.inputs), "."],
      placement("Starts", starts),
      placement("Stops", stops),
    ),
    action === "update" && changes.length > 0 && h("div.card", null, changeList(changes)),
    evicts?.map((it) => notice("warning", `Evicts ${plural(it.tasks, "task")} of job ${it.job}.`)),
    unplaced > 0 && notice("warning", `${plural(unplaced, "task")} cannot start now: ${reason}`),
    notes.map((note) => notice("info", note)),
  ];
}

/**
 * @typedef {object} Submission
 * @property {unknown[]} jobs
 * @property {string} [team] is absent in a cluster without teams
 * @property {() => void} onAccepted
 * @property {string[]} [warnings] are about the file that the jobs come from
 * @property {{id: number, name: string, revision?: string}} [edited] the service or schedule as it was when the user began to edit it
 */

/**
 * @param {Submission} submission
 * @param {boolean} [isRepeated] whether an earlier plan has become outdated
 * @throws if the master rejects the jobs
 */
export async function review(submission, isRepeated = false) {
  const { jobs, team, onAccepted, warnings = [], edited } = submission;
  /** @type {Plan[]} */
  const plans = await send("POST", withQuery("job-plan", { team }), jobs);
  const subject = plans.length === 1 ? qualified(plans[0]) : plural(plans.length, "job");
  const isOvertaken = (/** @type {Plan} */ { id, revision, action }) =>
    action === "update" && id === edited?.id && revision && revision !== edited?.revision;
  const notices = [
    isRepeated
      ? "Nothing was submitted, because another change was made after the last plan. This is the new plan."
      : plans.some(isOvertaken) &&
        "The job was changed after you began to edit it. Check that this plan does not undo that change.",
    edited &&
      !plans.some(({ id }) => id === edited.id) &&
      `This submission does not change or replace ${edited.name}, which you began to edit.`,
    ...warnings,
  ].map((text) => text && notice("warning", text));
  const lasting = plans.filter(({ kind }) => kind !== "batch");
  const condition = ifMatch(...lasting.map(({ revision }) => revision));
  confirm({
    title: `Submit ${subject}`,
    text: h("div.stack", null, notices, plans.map(describe)),
    verb: "Submit",
    done: `Submitted ${subject}.`,
    // The form does not show whether a submission without a response has arrived.
    isRetry: true,
    askAgain: () => review(submission, true),
    run: async () => {
      /** @type {{ids: number[]}} */
      const { ids } = await send("POST", withQuery("jobs", { team }), jobs, condition);
      onAccepted();
      location.hash = href(ids.length === 1 ? ["jobs", ids[0]] : ["jobs"]);
    },
  });
}

/** The definition of a job as YAML, with its name first. @param {JobDetail} job */
export function definitionOf({ spec: { name, ...rest } }) {
  return withoutVariables(toYaml(withWrittenDurations({ name, ...rest })));
}
