// The output of a task, followed live.

import { button, empty, loaded, muted, notice } from "../../components/basics.js";
import { toast } from "../../components/dialog.js";
import { searchField } from "../../components/table.js";
import { messageOf } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { live } from "../../lib/live.js";
import { currentRoute, hrefWith } from "../../lib/router.js";
import { download, followLog } from "../../lib/sandbox.js";

const INTERVAL_MS = 1000;

/** @param {import("../../lib/sandbox.js").Source} source */
export const downloadButton = (source) =>
  button(
    "Download",
    () => download(source).catch((error) => toast("error", messageOf(error))),
    "small",
  );

/** @param {string[]} chunks @param {string} search */
function matchingLines(chunks, search) {
  const lines = chunks.join("").split("\n");
  const matching = lines.filter((line) => line.toLowerCase().includes(search.toLowerCase()));
  return matching.join("\n") || muted("No line matches.");
}

/** @param {TaskDetail} task */
export function logsTab(task) {
  const { stream: wanted, q } = currentRoute().query;
  const stream = wanted === "stderr" ? "stderr" : "stdout";
  const source = { agentId: task.agent_id, path: `${task.sandbox}/${stream}`, isRotated: true };
  /** @type {import("../../lib/live.js").Live<import("../../lib/sandbox.js").Log>} */
  const log = live(
    `log ${source.path}`,
    "",
    (signal, previous) => followLog(source, signal, previous),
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
  const output = loaded(log, ({ chunks, isTruncated }) =>
    // The reversed flex box stays scrolled to the end, unless the reader has scrolled up.
    h(
      "div.terminal.following",
      { key: stream, tabindex: 0, role: "log", "aria-label": stream },
      h(
        "pre",
        null,
        isTruncated &&
          muted("Earlier output is not shown. Download the log, or use caprock task logs.\n"),
        chunks.length === 0 ? muted("No output.") : q ? matchingLines(chunks, q) : chunks,
      ),
    ),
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
