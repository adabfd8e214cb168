// Notices when the server of this page falls silent. A machine that loses power closes no
// connection, and a request may be slow for other reasons, so the page keeps asking for a small file
// that masters, gateways and `caprock ui` serve without the leader.

import { lastResponseAt, request } from "./api.js";
import { restart } from "./live.js";
import { redraw } from "./redraw.js";

const INTERVAL_MS = 500;
const TIMEOUT_MIN_MS = 1200;
const TIMEOUT_MAX_MS = 8000;
/** On a slow link, a probe may take this many times as long as the previous one. */
const TIMEOUT_FACTOR = 3;

export const server = { isSilent: false };

/** Probes the server for as long as the page is open. */
export async function watchServer(timeoutMs = TIMEOUT_MIN_MS) {
  const startedAt = performance.now();
  if (!document.hidden) {
    // Any response is a sign of life, even an error or that of another request.
    await request("console/assets/logo.svg", { timeoutMs })
      .then((response) => response.text())
      .catch(() => undefined);
    const wasSilent = server.isSilent;
    server.isSilent = lastResponseAt() < startedAt;
    // Behind a load balancer, earlier requests may still wait for the master that has failed.
    if (wasSilent && !server.isSilent) restart();
    if (wasSilent !== server.isSilent) redraw();
  }
  const nextMs = Math.round((performance.now() - startedAt) * TIMEOUT_FACTOR);
  const limitedMs = Math.min(Math.max(nextMs, TIMEOUT_MIN_MS), TIMEOUT_MAX_MS);
  setTimeout(() => watchServer(limitedMs), INTERVAL_MS);
}
