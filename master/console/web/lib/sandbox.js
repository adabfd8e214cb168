// Reads logs and files of a sandbox through the master.

import { Screen } from "./ansi.js";
import { onAgent, request } from "./api.js";
import { bytes, MIB } from "./format.js";
import { withQuery } from "./router.js";

const PIECE_BYTES = 256 * 1024;
const PIECES_PER_POLL = 4;
const TAIL_BYTES = 64 * 1024;
/** The browser searches a log, so all of this is transferred for each search. */
const SEARCHED_BYTES = 8 * MIB;
/** A download passes through the memory of the page, because a link cannot carry the session. */
export const DOWNLOAD_BYTES_MAX = 256 * MIB;
export const DOWNLOAD_TIMEOUT_MS = 600_000;

/**
 * `saved` is the route of a log whose end is in the store, where it outlives the sandbox.
 * @typedef {{agentId: string, path: string, isRotated?: boolean, saved?: string}} Source
 */

/**
 * Returns the route of a log's saved end, if a task has stored one. It is longer than what a page
 * shows or searches.
 * @param {JobDetail | undefined} job
 * @param {string} task
 * @param {string} stream
 */
export const savedLog = (job, task, stream) =>
  job?.results?.some(({ logs }) => logs.task === task)
    ? withQuery(`jobs/${job.id}/logs`, { task, stream })
    : undefined;

/** @param {string} route @param {number} offset @param {AbortSignal} [signal] */
async function readSaved(route, offset, signal) {
  const headers = { Accept: "application/vnd.caprock.saved-log" };
  const response = await request(`${route}&offset=${offset}`, { headers, signal });
  return {
    start: Number(response.headers.get("Caprock-Offset")),
    size: Number(response.headers.get("Caprock-Log-Size")),
    data: new Uint8Array(await response.arrayBuffer()),
  };
}

/**
 * Locates a log of a job's task.
 * @param {string} frameworkId
 * @param {{id: string, agent: {id: string}, has_sidecars?: boolean}} attempt
 * @param {string} stream
 * @param {string} [sidecar]
 * @returns {Source}
 */
export function logSource(frameworkId, { id, agent, has_sidecars }, stream, sidecar) {
  const run = `/frameworks/${frameworkId}/executors/${id}/runs/latest`;
  const member = sidecar ? `${id}.${sidecar}` : id;
  const sandbox = has_sidecars || sidecar ? `${run}/tasks/${member}` : run;
  return { agentId: agent.id, path: `${sandbox}/${stream}`, isRotated: true };
}

/** The numbers in the header `Content-Range`. @param {Response} response */
const rangeOf = (response) =>
  response.headers.get("Content-Range")?.match(/\d+/g)?.map(Number) ?? [0];

/**
 * Reads part of a file. If no data is returned, `start` is the size of the file.
 * @param {Source} source
 * @param {number} offset
 * @param {AbortSignal} [signal]
 */
export async function readPiece({ agentId, path, isRotated, saved }, offset, signal) {
  if (saved) return readSaved(saved, offset, signal);
  const query = { path, rotated: isRotated ? "true" : undefined };
  const response = await request(onAgent(agentId, withQuery("files/download", query)), {
    headers: { Range: `bytes=${offset}-${offset + PIECE_BYTES - 1}` },
    tolerate: 416,
    signal,
  });
  const numbers = rangeOf(response);
  const body = await response.arrayBuffer();
  const data = new Uint8Array(response.ok ? body : new ArrayBuffer(0));
  return { start: numbers[0], size: numbers.at(-1) ?? 0, data };
}

/** @param {Source} source @param {AbortSignal} [signal] */
export async function sizeOf(source, signal) {
  return (await readPiece(source, 2 ** 52, signal)).size;
}

/**
 * @typedef {object} Log
 * @property {Screen} screen
 * @property {number} offset where the next read starts
 * @property {boolean} isBehind whether the task writes faster than the page reads
 * @property {TextDecoder} decoder keeps a character that is split between two reads
 */

/**
 * Appends new output to the log, or starts at its tail. Progress is stored in `log` after each
 * read, so a failed read neither loses nor repeats output.
 * @param {Source} source
 * @param {AbortSignal} signal
 * @param {Log} [previous]
 * @param {string} [search] a new log then starts much earlier, and keeps only the matching lines
 * @returns {Promise<Log>}
 */
export async function followLog(source, signal, previous, search) {
  const decoder = new TextDecoder();
  const log = previous ?? { screen: new Screen(search), offset: 0, isBehind: true, decoder };
  const end = log.isBehind ? await sizeOf(source, signal) : 0;
  let offset = Math.max(log.offset, end - (search ? SEARCHED_BYTES : TAIL_BYTES));
  for (let count = 0; count < PIECES_PER_POLL; count++) {
    const { start, size, data } = await readPiece(source, offset, signal);
    if (data.length === 0 && start < offset) {
      log.screen.write("\n[the log was truncated]\n");
      Object.assign(log, { offset: 0, isBehind: true });
      break;
    }
    // The size in a response is only the end of one rotated file.
    log.isBehind = start + data.length < Math.max(size, end);
    if (data.length === 0) break;
    let shown = data;
    if (start > log.offset) {
      shown = data.subarray(data.subarray(0, -1).indexOf(10) + 1);
      const skipped = bytes(start - log.offset + data.length - shown.length);
      if (!log.screen.isEmpty && !search) log.screen.write(`\n[${skipped} not shown]\n`);
      else log.screen.isTruncated = true;
    }
    log.screen.write(log.decoder.decode(shown, { stream: true }));
    offset = log.offset = start + data.length;
    if (!log.isBehind) break;
  }
  return log;
}

/**
 * Reads a log across its rotated files. A line in the result marks what is missing.
 * @param {Source} source
 * @param {number} size
 */
async function readRotated({ agentId, path }, size) {
  const url = onAgent(agentId, withQuery("files/download", { path, rotated: "true" }));
  /** @type {BlobPart[]} */
  const parts = [];
  let [offset, missing] = [0, 0];
  while (offset < size) {
    const headers = { Range: `bytes=${Math.max(offset, size - DOWNLOAD_BYTES_MAX)}-${size - 1}` };
    const response = await request(url, { headers, timeoutMs: DOWNLOAD_TIMEOUT_MS });
    const [start] = rangeOf(response);
    const data = await response.blob();
    if (data.size === 0) throw new Error("The download was interrupted. Try again.");
    if (start > offset) parts.push(`[${bytes(start - offset)} of output are missing here]\n`);
    parts.push(data);
    missing += start - offset;
    offset = start + data.size;
  }
  return { parts, missing };
}

/** @param {string} route @param {number} size */
async function readSavedEnd(route, size) {
  /** @type {BlobPart[]} */
  const parts = [];
  let [offset, missing] = [0, 0];
  while (offset < size) {
    const { start, data } = await readSaved(route, offset);
    parts.push(data);
    missing += start - offset;
    offset = data.length > 0 ? start + data.length : size;
  }
  return { parts, missing, isSavedEnd: true };
}

/** @param {Source} source @param {number} size */
async function readFile({ agentId, path }, size) {
  if (size > DOWNLOAD_BYTES_MAX) {
    const limit = `The console downloads at most ${bytes(DOWNLOAD_BYTES_MAX)}`;
    throw new Error(`${limit}, and this file has ${bytes(size)}. Use caprock task cp.`);
  }
  const url = onAgent(agentId, withQuery("files/download", { path }));
  const response = await request(url, { timeoutMs: DOWNLOAD_TIMEOUT_MS });
  return { parts: [await response.blob()], missing: 0 };
}

/** Saves data with the browser's download function. @param {BlobPart[]} parts @param {string} [name] */
export function save(parts, name) {
  // Use a generic type, because otherwise an HTML file could be opened with the console's origin.
  const blob = new Blob(parts, { type: "application/octet-stream" });
  const link = document.createElement("a");
  Object.assign(link, { href: URL.createObjectURL(blob), download: name });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/**
 * Saves a file of a sandbox, or else the saved end of a log.
 * @param {Source} source
 * @returns {Promise<string | undefined>} a warning if the download is incomplete
 */
export async function download(source) {
  const size = await sizeOf(source);
  const read = source.isRotated && size > 0 ? readRotated : readFile;
  const { parts, missing, isSavedEnd } = await read(source, size).then(
    (whole) => ({ ...whole, isSavedEnd: false }),
    (error) => (source.saved ? readSavedEnd(source.saved, size) : Promise.reject(error)),
  );
  save(parts, source.path.split("/").at(-1));
  if (missing === 0) return undefined;
  if (isSavedEnd) return "The sandbox is unavailable, so this is only the saved end of the log.";
  const cause =
    missing > size - DOWNLOAD_BYTES_MAX
      ? "which the agent has deleted."
      : `because the console downloads at most ${bytes(DOWNLOAD_BYTES_MAX)}. Use caprock task logs.`;
  return `The download lacks ${bytes(missing)} of earlier output, ${cause}`;
}
