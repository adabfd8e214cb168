// Reads logs and files of a sandbox through the master.

import { Screen } from "./ansi.js";
import { onAgent, request } from "./api.js";
import { bytes, MIB } from "./format.js";
import { withQuery } from "./router.js";

const PIECE_BYTES = 256 * 1024;
const PIECES_PER_POLL = 4;
const TAIL_BYTES = 64 * 1024;
/** A download passes through the memory of the page, because a link cannot carry the session. */
const DOWNLOAD_BYTES_MAX = 256 * MIB;
const DOWNLOAD_TIMEOUT_MS = 600_000;

/** @typedef {{agentId: string, path: string, isRotated?: boolean}} Source */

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

/**
 * Reads part of a file. If no data is returned, `start` is the size of the file.
 * @param {Source} source
 * @param {number} offset
 * @param {AbortSignal} [signal]
 */
export async function readPiece({ agentId, path, isRotated }, offset, signal) {
  const query = { path, rotated: isRotated ? "true" : undefined };
  const response = await request(onAgent(agentId, withQuery("files/download", query)), {
    headers: { Range: `bytes=${offset}-${offset + PIECE_BYTES - 1}` },
    tolerate: 416,
    signal,
  });
  const numbers = response.headers.get("Content-Range")?.match(/\d+/g)?.map(Number) ?? [0];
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
 * @returns {Promise<Log>}
 */
export async function followLog(source, signal, previous) {
  const decoder = new TextDecoder();
  const log = previous ?? { screen: new Screen(), offset: 0, isBehind: true, decoder };
  let offset = log.offset;
  if (log.isBehind) offset = Math.max(offset, (await sizeOf(source, signal)) - TAIL_BYTES);
  for (let count = 0; count < PIECES_PER_POLL; count++) {
    const { start, size, data } = await readPiece(source, offset, signal);
    if (data.length === 0 && start < offset) {
      log.screen.write("\n[the log was truncated]\n");
      Object.assign(log, { offset: 0, isBehind: true });
      break;
    }
    log.isBehind = start + data.length < size;
    if (data.length === 0) break;
    let shown = data;
    if (start > log.offset) {
      shown = data.subarray(data.subarray(0, -1).indexOf(10) + 1);
      const skipped = bytes(start - log.offset + data.length - shown.length);
      if (!log.screen.isEmpty) log.screen.write(`\n[${skipped} not shown]\n`);
      else log.screen.isTruncated = true;
    }
    log.screen.write(log.decoder.decode(shown, { stream: true }));
    offset = log.offset = start + data.length;
    if (!log.isBehind) break;
  }
  return log;
}

/** Saves a file with the browser's download function. @param {Source} source */
export async function download({ agentId, path }) {
  const size = await sizeOf({ agentId, path });
  if (size > DOWNLOAD_BYTES_MAX) {
    const limit = `The console downloads at most ${bytes(DOWNLOAD_BYTES_MAX)}`;
    throw new Error(`${limit}, and this file has ${bytes(size)}. Use caprock task cp.`);
  }
  const url = onAgent(agentId, withQuery("files/download", { path }));
  const response = await request(url, { timeoutMs: DOWNLOAD_TIMEOUT_MS });
  // Use a generic type, because otherwise an HTML file could be opened with the console's origin.
  const blob = new Blob([await response.blob()], { type: "application/octet-stream" });
  const link = document.createElement("a");
  Object.assign(link, { href: URL.createObjectURL(blob), download: path.split("/").at(-1) });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
