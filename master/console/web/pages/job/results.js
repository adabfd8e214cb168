// The results that a job's tasks have stored, as `caprock job cp` copies them.

import { ago, button, code, empty, muted } from "../../components/basics.js";
import { toast } from "../../components/dialog.js";
import { pager, table } from "../../components/table.js";
import { messageOf, request } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes } from "../../lib/format.js";
import { currentRoute, withQuery } from "../../lib/router.js";
import { DOWNLOAD_BYTES_MAX, DOWNLOAD_TIMEOUT_MS, save } from "../../lib/sandbox.js";
import { instanceName } from "../../lib/task-names.js";

const PAGE_LENGTH = 100;
/** A complete tar ends with this many zeros, and an incomplete one with a report. */
const END_BYTES = 1024;

/** @param {JobDetail} job @param {StoredResult} [result] by default, those of all tasks */
async function download(job, result) {
  const selected = result ? [result] : (job.results ?? []);
  const size = selected.reduce((total, { files }) => total + (files?.size ?? 0), 0);
  const remedy = `caprock job cp ${job.id} . DIRECTORY${result ? ` --index ${result.index}` : ""}`;
  if (size > DOWNLOAD_BYTES_MAX) {
    const limit = `The console downloads at most ${bytes(DOWNLOAD_BYTES_MAX)}`;
    throw new Error(`${limit}, and these results have ${bytes(size)}. Use ${remedy}`);
  }
  const path = withQuery(`jobs/${job.id}/files`, { index: result && String(result.index) });
  const response = await request(path, { timeoutMs: DOWNLOAD_TIMEOUT_MS });
  const archive = await response.blob().catch(() => new Blob());
  const end = new Uint8Array(await archive.slice(-END_BYTES).arrayBuffer());
  if (end.length < END_BYTES || end.some(Boolean)) {
    throw new Error(`The download is incomplete. Try again, or see why with ${remedy}`);
  }
  save([archive], `${job.name}${result ? `-${result.index}` : ""}.tar`);
}

/** @param {string} label @param {JobDetail} job @param {StoredResult} [result] */
const downloadButton = (label, job, result) =>
  button(
    label,
    () => download(job, result).catch((error) => toast("error", messageOf(error))),
    "small",
  );

/** @param {JobDetail} job */
export function resultsTab(job) {
  const { results = [], name, spec } = job;
  if (results.length === 0) {
    const advice = "A task stores its results when it exits, and they expire after some days.";
    return h("section.card", { "aria-label": "results" }, empty("No stored results", advice));
  }
  const offset = Math.min(Number(currentRoute().query.offset) || 0, results.length - 1);
  const rows = results.slice(offset, offset + PAGE_LENGTH);
  // The masters report a task without stored files as a failure, except in a gang.
  const hasAll = results.length === spec.count && results.every(({ files }) => files || spec.gang);
  return h(
    "section.card",
    { "aria-label": "results" },
    h(
      "div.toolbar",
      null,
      h("span.links", null, spec.results?.map(code)),
      h("div.actions", null, hasAll && results.length > 1 && downloadButton("Download all", job)),
    ),
    table(
      [
        { title: "Task", kind: "label", cell: ({ index }) => instanceName(name, index) },
        {
          title: "Size",
          kind: "number",
          cell: ({ files }) => (files ? bytes(files.size) : muted("only logs")),
        },
        { title: "Stored", cell: (it) => ago(it.saved_at) },
        { title: "Expires", cell: (it) => (it.expires_at ? ago(it.expires_at) : muted("in use")) },
        { title: "Action", cell: (it) => it.files && downloadButton("Download", job, it) },
      ],
      rows,
    ),
    pager({ rows, offset, limit: PAGE_LENGTH, matched: results.length }),
  );
}
