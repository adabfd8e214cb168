// Requests to the member that served the page.
//
// The session is a bearer token and not a cookie: browsers send cookies to every port of a host,
// including those of tasks, and along with requests that other sites cause.

import { parseJson, toJson } from "./json.js";
import { stored } from "./storage.js";

// All modules are served as one script, console/assets/main.js.
const BASE = new URL("../../", import.meta.url);
const TIMEOUT_MS = 15_000;
/** The causes of errors that come without a text. @type {Record<number, string>} */
const CAUSES = {
  403: "The ACLs do not allow this",
  413: "A proxy has refused the size of the request",
  502: "A proxy cannot reach a master",
  504: "No master has responded within the timeout of a proxy",
};

let clockOffsetMs = 0;
let respondedAt = 0;

/** When the latest response arrived, on the clock of `performance`. */
export const lastResponseAt = () => respondedAt;

/** The current time on the cluster's clock. */
export const now = () => Date.now() + clockOffsetMs;

export class ApiError extends Error {
  /** @param {number} status 0 if there was no response @param {string} message */
  constructor(status, message) {
    super(message);
    this.status = status;
  }

  /** Whether the cluster failed to respond, as opposed to rejecting the request. */
  get isOutage() {
    return this.status === 0 || this.status === 429 || this.status >= 500;
  }
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/**
 * @typedef {object} Options
 * @property {string} [method]
 * @property {string} [body]
 * @property {Record<string, string>} [headers]
 * @property {AbortSignal} [signal]
 * @property {RequestCredentials} [credentials]
 * @property {number} [timeoutMs] covers the body of the response too
 * @property {number} [tolerate] a status that is not an error
 */

/**
 * @param {string} path relative to the root of the API
 * @param {Options} options
 * @throws {ApiError}
 */
export async function request(path, { signal, timeoutMs = TIMEOUT_MS, tolerate, ...init } = {}) {
  const token = stored("session");
  const headers = new Headers({ "Caprock-Console": "1", ...init.headers });
  if (token && !headers.has("Authorization")) headers.set("Authorization", `Bearer ${token}`);
  const timeout = AbortSignal.timeout(timeoutMs);
  const either = signal ? AbortSignal.any([signal, timeout]) : timeout;
  const options = { ...init, headers, signal: either };
  const response = await fetch(new URL(path, BASE), { ...options, cache: "no-store" }).catch(() => {
    const cause = timeout.aborted ? `within ${timeoutMs / 1000} seconds` : `from ${BASE.host}`;
    throw new ApiError(0, `No response ${cause}`);
  });
  respondedAt = performance.now();
  if (response.ok || response.status === tolerate) return response;
  if (response.status === 401) {
    dispatchEvent(new Event("unauthenticated"));
    throw new ApiError(401, "The request was not authenticated. Log in again.");
  }
  // The error pages of reverse proxies are HTML.
  const isText = response.headers.get("Content-Type")?.startsWith("text/plain");
  const text = isText ? (await response.text()).trim() : "";
  if (
    response.status === 404 &&
    /^(console\/|status|allocation)/.test(path) &&
    /^(404 |$)/.test(text)
  ) {
    throw new ApiError(
      404,
      "This needs a newer version on the masters. Try again after the upgrade.",
    );
  }
  const fallback = CAUSES[response.status] ?? "The request failed";
  throw new ApiError(response.status, text || `${fallback} (HTTP ${response.status})`);
}

/**
 * @template T
 * @param {string} path
 * @param {Options} [options]
 * @returns {Promise<T>}
 */
export async function getJson(path, options) {
  const value = parseJson(await (await request(path, options)).text());
  if (typeof value.now_ms === "number") clockOffsetMs = value.now_ms - Date.now();
  return value;
}

/** The keys of the changes whose outcome is unknown, by request. @type {Map<string, string>} */
const unanswered = new Map();

/** From now on, a request is a new change even if it equals one that got no answer. */
export const forgetUnanswered = () => unanswered.clear();

/** The header that makes a change fail if its object has none of these revisions. @param {(string | undefined)[]} revisions */
export const ifMatch = (...revisions) =>
  revisions.length > 0 && revisions.every(Boolean)
    ? { "If-Match": revisions.map((it) => `"${it}"`).join(", ") }
    : undefined;

/** Whether the condition of a change did not hold. @param {unknown} error */
export const isOutdated = (error) => error instanceof ApiError && error.status === 412;

/**
 * Requests a change. Its key lets a gateway repeat it across an election, and the user after a lost
 * response, without applying it twice.
 * @template T
 * @param {string} method
 * @param {string} path
 * @param {unknown} [body] a string is sent as it is, and everything else as JSON
 * @param {Record<string, string>} [condition] headers
 * @returns {Promise<T>}
 */
export async function send(method, path, body = {}, condition = {}) {
  const isRaw = typeof body === "string";
  const text = isRaw ? body : toJson(body);
  const identity = JSON.stringify([method, path, text, condition]);
  const random = [...crypto.getRandomValues(new Uint32Array(4))].map((n) => n.toString(16));
  const key = unanswered.get(identity) ?? random.join("-");
  unanswered.set(identity, key);
  const type = isRaw ? "application/octet-stream" : "application/json";
  const headers = { ...condition, "Content-Type": type, "Caprock-Idempotency-Key": key };
  const response = await request(path, { method, headers, body: text }).catch((error) => {
    if (!error.isOutage) unanswered.delete(identity);
    throw error;
  });
  const answer = await response.text().catch(() => {
    throw new ApiError(0, "The response was interrupted");
  });
  unanswered.delete(identity);
  return parseJson(answer || "null");
}

/** Sends a call of the operator API. @param {string} type @param {object} fields */
export function operatorCall(type, fields) {
  return send("POST", "api/v1", { type, [type.toLowerCase()]: fields });
}

/** A path of the proxy to an agent. @param {string} agentId @param {string} path */
export const onAgent = (agentId, path) => `agents/${encodeURIComponent(agentId)}/${path}`;
