// The actions on a job. They name it by ID, because another job may take its name.

import { button, notice } from "../../components/basics.js";
import { changeList } from "../../components/changes.js";
import { confirm, field, inform } from "../../components/dialog.js";
import { ApiError, getJson, ifMatch, messageOf, send } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { written } from "../../lib/durations.js";
import { plural } from "../../lib/format.js";
import { href, withQuery } from "../../lib/router.js";
import { instanceName } from "../../lib/task-names.js";
import { qualified } from "../../lib/teams.js";

/** These would overwrite, undo or promote a change that the user has not seen. */
const CONDITIONAL = ["scale", "update", "rollback", "promote"];

/** @param {JobDetail} job @param {string} action @param {object} [body] */
function act({ id, revision }, action, body) {
  const condition = CONDITIONAL.includes(action) ? ifMatch(revision) : undefined;
  return send("POST", `jobs/${id}/${action}`, body, condition);
}

const KEPT = " Persistent volumes and their data are kept.";

/** Warns that a rolling update interrupts this service. @param {JobDetail} job */
const interruption = ({ spec }) =>
  (spec.every_agent || spec.service?.stop_first || spec.volumes?.some((it) => it.name)) &&
  " Each instance stops before its replacement starts.";

/** @param {JobDetail} job */
function scale(job) {
  confirm({
    title: `Scale ${qualified(job)}`,
    text: [
      "Instances are started or stopped until the service has this many.",
      job.volumes && KEPT,
    ],
    fields: field(
      "Instances",
      // A field for numbers would take "+1" for 1.
      h("input", {
        name: "count",
        inputmode: "numeric",
        pattern: "[0-9]+",
        title: "The total number of instances, without a sign",
        required: true,
        value: job.spec.count,
      }),
    ),
    verb: "Scale",
    done: `${qualified(job)} was scaled.`,
    run: ({ count }) => act(job, "scale", { count: Number(count) }),
  });
}

/** @param {JobDetail} job */
function update(job) {
  const { priority = 0 } = job.spec;
  const time_limit = job.spec.time_limit && written(job.spec.time_limit);
  confirm({
    title: `Update ${qualified(job)}`,
    text: "Only an administrator can give running tasks more time.",
    fields: [
      field(
        "Priority",
        h("input", { name: "priority", type: "number", required: true, value: priority }),
      ),
      field(
        "Time limit",
        h("input", { name: "limit", required: Boolean(time_limit), value: time_limit ?? "" }),
        "For example 30m or 8h",
      ),
    ],
    verb: "Update",
    done: `${qualified(job)} was updated.`,
    run: (values) =>
      act(job, "update", {
        priority: Number(values.priority),
        time_limit: values.limit && values.limit !== time_limit ? values.limit : undefined,
      }),
  });
}

/** @param {string} title @param {unknown} error */
function refuseRollback(title, error) {
  const isRefusal = error instanceof ApiError && error.status === 409;
  inform(title, [
    notice("error", messageOf(error)),
    isRefusal && h("p", null, "The Versions tab lists the history, and restores a version."),
  ]);
}

/** Shows what the leader would undo, and asks. @param {JobDetail} shown @param {number} [version] by default, it undoes the last update */
export async function rollBack(shown, version) {
  const title = `Roll back ${qualified(shown)}`;
  const query = { id: shown.id, limit: 1, rollback: version ?? "last" };
  /** @type {{job: JobDetail} | undefined} */
  const preview = await getJson(withQuery("console/jobs", query)).catch((error) =>
    refuseRollback(title, error),
  );
  if (!preview) return;
  const { job } = preview;
  const { changes = [] } = job;
  confirm({
    title,
    text: h(
      "div.stack",
      null,
      h(
        "p",
        null,
        version ? `The service returns to version ${version}.` : "The last update is undone.",
        job.changes &&
          !changes.some(({ field }) => field === "count") &&
          !job.spec.every_agent &&
          ` The number of instances stays at ${job.spec.count}.`,
        interruption(job),
      ),
      changes.length > 0 && h("div.card", null, changeList(changes)),
    ),
    verb: "Roll back",
    done: `${qualified(job)} is being rolled back.`,
    run: () => act(job, "rollback", { version }),
  });
}

/** @param {JobDetail} job */
function cancel(job) {
  confirm({
    title: `Cancel ${qualified(job)}`,
    text:
      job.kind === "scheduled"
        ? "No further runs are started. Runs that have started continue."
        : [
            "Its running tasks are killed, and no further tasks start.",
            job.kind === "batch" && " Jobs that need it to succeed fail.",
            job.volumes && KEPT,
          ],
    verb: "Cancel job",
    isDestructive: true,
    done: `${qualified(job)} was cancelled.`,
    run: () => send("DELETE", `jobs/${job.id}`),
  });
}

const DEPENDENTS = "Batch jobs that never started because of it are requeued.";

/** @param {JobDetail} job */
const acceptsRetry = ({ kind, state, spec, ended_at, may_change, details_expired }) =>
  kind === "batch" &&
  may_change !== false &&
  !details_expired &&
  !["succeeded", "cancelling"].includes(state) &&
  Boolean(ended_at || !spec.gang);

/**
 * Offers to run the failed tasks again, or those that a dependency has prevented.
 * @param {JobDetail} job
 */
function retry(job) {
  const { failed } = job.tasks;
  if (!acceptsRetry(job) || !(failed > 0 || job.state === "failed" || job.unneeded)) return null;
  const later = job.ended_at ? "" : ", and any other that fails before you confirm";
  const skipped = job.spec.max_failures ? " Any skipped tasks run too." : "";
  const again = `Runs ${plural(failed, "failed task")} again${later}.${skipped}`;
  const some = `${again} The others keep their results.`;
  const all = job.spec.gang ? "Runs all tasks of the gang again." : some;
  const hasRun = job.tasks.succeeded > 0;
  const waits = hasRun ? "Runs the skipped tasks." : "The job waits for its dependencies again.";
  return button("Retry", () =>
    confirm({
      title: `Retry ${qualified(job)}`,
      text: `${failed > 0 ? all : waits} ${DEPENDENTS}`,
      verb: "Retry",
      done: `${qualified(job)} is being retried.`,
      run: () => act(job, "retry"),
    }),
  );
}

/** Offers to run one failed or cancelled task again. @param {JobDetail} job @param {Run} run */
export function retryTask(job, { index, state }) {
  if (!acceptsRetry(job) || job.spec.gang || !["failed", "cancelled"].includes(state)) return null;
  const name = instanceName(job.name, index);
  const ask = () =>
    confirm({
      title: `Retry ${name}`,
      text: `Only this task runs again. ${DEPENDENTS}`,
      verb: "Retry",
      done: `${name} is being retried.`,
      run: () => act(job, "retry", { indexes: String(index) }),
    });
  const props = { type: "button", "aria-label": `Retry ${name}`, onclick: ask };
  return h("button.button.small", props, "Retry");
}

/** The label, the effect and the result of each action that takes no arguments. */
const SIMPLE = {
  restart: ["Restart", "A rolling update replaces all instances.", "is restarting"],
  promote: ["Promote", "The update continues with the remaining instances.", "was promoted"],
  run: ["Run now", "One run starts now, in addition to the schedule.", "was started"],
  pause: ["Pause", "No runs start until the schedule is resumed.", "was paused"],
  resume: ["Resume", "Runs start on schedule again.", "was resumed"],
  hold: ["Hold", "No tasks start until the job is released. Running tasks continue.", "is on hold"],
  release: ["Release", "The job returns to its place in the queue.", "was released"],
};

/** @param {JobDetail} job @param {keyof typeof SIMPLE} action */
function simple(job, action) {
  const [verb, effect, result] = SIMPLE[action];
  const text = [effect, interruption(job)];
  const run = () => act(job, action);
  return button(verb, () =>
    confirm({
      title: `${verb}: ${qualified(job)}`,
      text,
      verb,
      done: `${qualified(job)} ${result}.`,
      run,
    }),
  );
}

/** Whether a submission with the job's name changes it, instead of creating another. @param {JobDetail} job */
export const isUpdatable = (job) => !job.ended_at && job.kind !== "batch";

/** @param {JobDetail} job */
export function actionsOf(job) {
  if (job.may_change === false || job.details_expired) return null;
  const edit = h(
    "a.button",
    { href: href(["submit"], { from: job.id }) },
    isUpdatable(job) ? "Edit" : "Submit again",
  );
  if (job.ended_at || job.state === "cancelling") return [retry(job), edit];
  return [
    retry(job),
    job.kind === "service" && [
      job.rollout?.state === "canary" && simple(job, "promote"),
      !job.spec.every_agent && button("Scale", () => scale(job)),
      simple(job, "restart"),
      (job.history?.length ?? 0) > 1 && button("Roll back", () => rollBack(job)),
    ],
    job.kind === "batch" && [
      simple(job, job.on_hold ? "release" : "hold"),
      button("Update", () => update(job)),
    ],
    job.kind === "scheduled" && [
      simple(job, "run"),
      simple(job, job.schedule?.paused ? "resume" : "pause"),
    ],
    edit,
    button("Cancel job", () => cancel(job), "danger"),
  ];
}
