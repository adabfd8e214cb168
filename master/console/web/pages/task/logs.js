// The output of a task, followed live.

import { button, empty, loaded, notice } from "../../components/basics.js";
import { toast } from "../../components/dialog.js";
import { following, screenText } from "../../components/output.js";
import { searchField } from "../../components/table.js";
import { messageOf, now } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { live, liveJson } from "../../lib/live.js";
import { currentRoute, hrefWith } from "../../lib/router.js";
import { download, followLog, savedLog, sizeOf } from "../../lib/sandbox.js";

const INTERVAL_MS = 1000;
const JOB_OPTIONS = { name: "job of the log", intervalMs: 30_000, isOptional: true };
const STARTUP_MS = 30_000;
const REMEDY = "Download the log, or use caprock task logs.";

/** @param {import("../../lib/sandbox.js").Source} source */
export const downloadButton = (source) =>
  button(
    "Download",
    () =>
      download(source).then(
        (warning) => warning && toast("warning", warning),
        (error) => toast("error", messageOf(error)),
      ),
    "small",
  );

/** @typedef {TaskDetail & {jobDetail?: JobDetail}} TaskWithJob */

/** @param {TaskWithJob} task @param {string} stream */
const sourceOf = (task, stream) => ({
  agentId: task.agent_id,
  path: `${task.sandbox}/${stream}`,
  isRotated: true,
  saved: savedLog(task.jobDetail, task.id, stream),
});

/**
 * Chooses the stream that explains a task: stderr if it has failed, and the other one if the first
 * choice is empty.
 * @param {TaskDetail} task
 * @param {AbortSignal} signal
 */
async function tellingStream(task, signal) {
  const streams = task.state === "failed" ? ["stderr", "stdout"] : ["stdout", "stderr"];
  // A task that has just started may be about to write to stdout.
  if (task.state === "starting" || now() - task.launched_ms < (task.ended_ms ? 0 : STARTUP_MS)) {
    return "stdout";
  }
  // The log itself reports an error.
  const sizes = streams.map((stream) => sizeOf(sourceOf(task, stream), signal).catch(() => 0));
  const [first, second] = await Promise.all(sizes);
  return streams[first === 0 && second > 0 ? 1 : 0];
}

/** Adds the job of a finished task, which says whether its logs are stored. @param {TaskDetail} task */
function withJob(task) {
  if (!task.job || !task.ended_ms) return task;
  /** @type {import("../../lib/live.js").Live<{job: JobDetail}>} */
  const { data } = liveJson("console/jobs", { id: task.job.id, task: task.id }, JOB_OPTIONS);
  return { ...task, jobDetail: data?.job };
}

/** @param {TaskDetail} shown */
export function logsTab(shown) {
  const task = withJob(shown);
  const { stream } = currentRoute().query;
  if (stream) return logOf(task, stream === "stderr" ? "stderr" : "stdout");
  /** @type {import("../../lib/live.js").Live<string>} */
  const chosen = live("stream", "", async (signal, known) => known ?? tellingStream(task, signal));
  return loaded(chosen, (name) => logOf(task, name));
}

/** @param {TaskDetail} task @param {string} stream */
function logOf(task, stream) {
  const { q = "" } = currentRoute().query;
  const source = sourceOf(task, stream);
  /** @type {import("../../lib/live.js").Live<import("../../lib/sandbox.js").Log>} */
  const log = live(
    `log ${source.saved ?? source.path} ${q}`,
    "",
    (signal, previous) => followLog(source, signal, previous, q),
    { intervalMs: INTERVAL_MS, isOptional: true, isResumable: true },
  );
  const chip = (/** @type {string} */ name) =>
    h(
      "a.chip",
      { href: hrefWith({ stream: name }), "aria-current": name === stream && "true" },
      name,
    );
  const missing =
    task.state === "starting"
      ? empty("No output yet", "The task is still starting.")
      : empty(
          "The log is not available",
          "The agent has deleted the sandbox, or never created it.",
        );
  const output = loaded(log, ({ screen, isBehind }) =>
    following(stream, screenText(screen, q, REMEDY, Boolean(q) && isBehind)),
  );
  return h(
    "section.card",
    null,
    h(
      "div.toolbar",
      null,
      h("div.chips", null, chip("stdout"), chip("stderr")),
      searchField("Filter lines"),
      h(
        "div.actions",
        null,
        button("Jump to end", () => document.querySelector(".following")?.scrollTo(0, 0), "small"),
        downloadButton(source),
      ),
    ),
    log.data &&
      log.error &&
      notice("warning", `The log is not being updated: ${log.error.message}`),
    log.error?.status === 404 ? missing : output,
  );
}
