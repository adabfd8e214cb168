// Keeps the data of the current page up to date. A page asks for its data on every rendering, and
// polling continues for as long as it asks. Polling holds no connection open, so many tabs do not
// exhaust the browser's six connections to a host.

import { ApiError, getJson, messageOf } from "./api.js";
import { redraw } from "./redraw.js";
import { withQuery } from "./router.js";

const INTERVAL_MS = 2000;
/** A slow request is repeated less often, to leave the leader's CPU to its other work. */
const PAUSE_PER_MS = 20;
const INTERVAL_MAX_MS = 10_000;
/** The pause after a request that failed because a master did. */
const RETRY_MS = 500;
/** Data is stale if its update is this late. */
const LATENESS_MAX_MS = 4000;

/**
 * @template T
 * @typedef {object} Live
 * @property {T} [data]
 * @property {ApiError} [error]
 * @property {number} updatedAt when the data arrived, on the browser's clock
 * @property {number} dueAt when it has to be loaded again
 */

/**
 * @typedef {object} Options
 * @property {number} [intervalMs]
 * @property {boolean} [isOptional] its failure does not make the page stale, and discards its data
 * @property {boolean} [isResumable] with `isOptional`, a failure keeps the data
 * @property {boolean} [isGlobal] it is kept when another page is opened
 */

/** @typedef {{key: string, isUsed: boolean, tookMs?: number, loading?: AbortController}} Polling */
/** @typedef {Live<unknown> & Options & Polling} Slot */

/** @type {Map<string, Slot>} */
const slots = new Map();

/**
 * Returns the latest result of `load`. When `key` changes, the previous result remains until the
 * new one arrives, so a list does not flicker during a search.
 * @template T
 * @param {string} name identifies the caller within its page
 * @param {string} key identifies what `load` loads
 * @param {(signal: AbortSignal, previous?: T) => Promise<T>} load
 * @param {Options} [options]
 * @returns {Live<T>}
 */
export function live(name, key, load, options = {}) {
  const slot = slots.get(name) ?? { ...options, key, isUsed: true, updatedAt: 0, dueAt: 0 };
  slots.set(name, slot);
  slot.isUsed = true;
  const hasChanged = slot.key !== key;
  if (hasChanged || (!slot.loading && Date.now() >= slot.dueAt && !document.hidden)) {
    const previous = /** @type {T | undefined} */ (hasChanged ? undefined : slot.data);
    slot.key = key;
    update(slot, (signal) => load(signal, previous));
  }
  return /** @type {Live<T>} */ (slot);
}

/**
 * @template T
 * @param {string} path
 * @param {Query} [query]
 * @param {Options & {name?: string}} [options]
 * @returns {Live<T>}
 */
export function liveJson(path, query, options = {}) {
  const url = withQuery(path, query);
  return live(options.name ?? path, url, (signal) => getJson(url, { signal }), options);
}

/** @param {Slot} slot @param {(signal: AbortSignal) => Promise<unknown>} load */
async function update(slot, load) {
  slot.loading?.abort();
  const loading = new AbortController();
  slot.loading = loading;
  const startedAt = Date.now();
  let pauseMs = slot.intervalMs ?? INTERVAL_MS;
  try {
    const data = await load(loading.signal);
    if (loading.signal.aborted) return;
    Object.assign(slot, { data, error: undefined, updatedAt: Date.now() });
    // A single response may be slow because of an election, so use the faster of the last two.
    const tookMs = Date.now() - startedAt;
    const costMs = Math.min(tookMs, slot.tookMs ?? 0);
    slot.tookMs = tookMs;
    // An answer from the last known state has waited for a leader, which costs no CPU.
    if (slot.intervalMs === undefined && ageOf(slot) === undefined) {
      pauseMs = Math.min(Math.max(pauseMs, costMs * PAUSE_PER_MS), INTERVAL_MAX_MS);
    }
  } catch (error) {
    if (loading.signal.aborted) return;
    slot.error = error instanceof ApiError ? error : new ApiError(0, messageOf(error));
    if (!slot.error.isOutage || (slot.isOptional && !slot.isResumable)) slot.data = undefined;
    pauseMs = [0, 502, 503].includes(slot.error.status) ? RETRY_MS : INTERVAL_MS;
  }
  slot.loading = undefined;
  slot.dueAt = Date.now() + pauseMs;
  setTimeout(redraw, pauseMs);
  redraw();
}

/** Reloads everything now, for example after a change. */
export function refresh() {
  for (const slot of slots.values()) slot.dueAt = Math.min(slot.dueAt, Date.now());
  redraw();
}

/** Abandons the requests in flight, and reloads everything. */
export function restart() {
  for (const slot of slots.values()) {
    slot.loading?.abort();
    slot.loading = undefined;
  }
  refresh();
}

/** @param {(slot: Slot) => boolean} isDropped */
function drop(isDropped) {
  for (const [name, slot] of slots) {
    if (!isDropped(slot)) continue;
    slot.loading?.abort();
    slots.delete(name);
  }
}

/** Forgets the data of the previous page. */
export const leavePage = () => drop((slot) => !slot.isGlobal);

/** Forgets all data, which belongs to the previous user. */
export const forgetAll = () => drop(() => true);

/** Stops polling whatever the last rendering did not ask for. */
export function finishRendering() {
  drop((slot) => !slot.isUsed);
  for (const slot of slots.values()) slot.isUsed = false;
}

/** @param {Slot} slot @returns {number | undefined} */
function ageOf({ data, updatedAt }) {
  const ageMs = Object(data).state_age_ms;
  return typeof ageMs === "number" ? ageMs + Date.now() - updatedAt : undefined;
}

/** The age of the page's data, if a master without a leader has sent its last known state. */
export function lastKnownAgeMs() {
  const ages = [...slots.values()].flatMap((slot) => ageOf(slot) ?? []);
  return ages.length > 0 ? Math.max(...ages) : undefined;
}

/** Without a leader, nothing can be changed. */
export const isReadOnly = () => lastKnownAgeMs() !== undefined;

/** The oldest data on the page that could not be updated in time, if any. */
export function stalest() {
  const shown = [...slots.values()].filter((slot) => slot.data && !slot.isOptional);
  const stale = shown.filter((slot) => slot.error || Date.now() > slot.dueAt + LATENESS_MAX_MS);
  return stale.sort((a, b) => a.updatedAt - b.updatedAt).at(0);
}
