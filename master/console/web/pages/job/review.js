// Shows what a submission would change before it is sent.

import { notice } from "../../components/basics.js";
import { changeList } from "../../components/changes.js";
import { confirm } from "../../components/dialog.js";
import { send } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { withWrittenDurations } from "../../lib/durations.js";
import { plural } from "../../lib/format.js";
import { href, withQuery } from "../../lib/router.js";
import { qualified } from "../../lib/teams.js";
import { toYaml } from "../../lib/yaml.js";

const ACTIONS = { create: "is created", update: "is updated", unchanged: "is unchanged" };

/** @param {string} verb @param {{tasks: number}[]} agents */
function placement(verb, agents) {
  const tasks = agents.reduce((total, agent) => total + agent.tasks, 0);
  return tasks > 0 && ` ${verb} ${plural(tasks, "task")} on ${plural(agents.length, "agent")}.`;
}

/** @param {Plan} plan */
function describe(plan) {
  const { action, changes, starts, stops, evicts, unplaced, reason, notes } = plan;
  return [
    h(
      "p",
      null,
      h("strong", null, qualified(plan)),
      ` ${ACTIONS[action]}.`,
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
 * @param {unknown} jobs one job or a list
 * @param {string | undefined} team is absent in a cluster without teams
 * @param {() => void} onAccepted
 * @param {string[]} warnings are about the file that the jobs come from
 * @throws if the master rejects them
 */
export async function review(jobs, team, onAccepted, warnings = []) {
  /** @type {Plan[]} */
  const plans = await send("POST", withQuery("job-plan", { team }), jobs);
  const subject = plans.length === 1 ? qualified(plans[0]) : plural(plans.length, "job");
  const notices = warnings.map((text) => notice("warning", text));
  confirm({
    title: `Submit ${subject}`,
    text: h("div.stack", null, notices, plans.map(describe)),
    verb: "Submit",
    done: `Submitted ${subject}.`,
    run: async () => {
      /** @type {{ids: number[]}} */
      const { ids } = await send("POST", withQuery("jobs", { team }), jobs);
      onAccepted();
      location.hash = href(ids.length === 1 ? ["jobs", ids[0]] : ["jobs"]);
    },
  });
}

/** The definition of a job as YAML, with its name first. @param {JobDetail} job */
export function definitionOf({ spec: { name, ...rest } }) {
  return toYaml(withWrittenDurations({ name, ...rest }));
}
