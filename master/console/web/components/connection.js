// Watches the member that served the page, and warns when the page cannot be current.

import { getJson, now } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { duration, timeOfDay } from "../lib/format.js";
import { lastKnownAgeMs, live, stalest } from "../lib/live.js";
import { server } from "../lib/server.js";
import { continueOn, session } from "../lib/session.js";
import { button, notice } from "./basics.js";

const OPTIONS = { isGlobal: true, intervalMs: 1000 };
/** This is longer than a gateway waits for a leader, so that the gateway's own error arrives. */
const TIMEOUT_MS = 7000;

/** @typedef {import("../lib/live.js").Live<Quorum>} LiveQuorum */

/** @returns {LiveQuorum} */
export function liveQuorum() {
  return live(
    "quorum",
    "",
    (signal) => getJson("console/members", { signal, timeoutMs: TIMEOUT_MS }),
    OPTIONS,
  );
}

/**
 * @param {LiveQuorum} quorum
 * @param {boolean} needsNoLeader
 * @returns {[string, string] | undefined} a title and an explanation
 */
function problemOf({ data, error }, needsNoLeader) {
  if (server.isSilent || error?.status === 0) {
    return session.info?.is_relayed
      ? ["The connection to caprock ui is lost.", "Run the command again if it has exited."]
      : [`${location.host} is not responding.`, "The console keeps trying."];
  }
  // A gateway has no view of the members, and passes on Mesos' text.
  if (error?.message === "No leader elected") {
    return [
      "The cluster has no leader.",
      "Tasks keep running, but nothing can be changed until a quorum of the masters is back.",
    ];
  }
  if (error) return ["The cluster is unavailable.", `${error.message.replace(/\.$/, "")}.`];
  if (!data?.problem) return undefined;
  const voters = data.members.filter((member) => member.voter);
  const up = voters.filter((member) => member.reachable).length;
  if (up > voters.length / 2) {
    return needsNoLeader ? undefined : [`Member ${data.member} is not ready:`, `${data.problem}.`];
  }
  return [
    "The quorum is lost.",
    `Member ${data.member} reaches ${up} of ${voters.length} voters. Tasks keep running, but ` +
      "nothing can be changed until a majority is back.",
  ];
}

/** The members that have answered this page. @type {Set<number>} */
const answerers = new Set();

/**
 * Whether the page's address is that of a member. The browser may be unable to reach the members
 * that are behind a gateway, a load balancer or a tunnel.
 * @param {Quorum} quorum
 */
function isDirect({ members, member }) {
  if (session.info?.is_relayed || answerers.size > 1) return false;
  const own = members.find(({ id }) => id === member);
  // Host names are not compared, because a member may have several.
  const port = location.port || (location.protocol === "https:" ? "443" : "80");
  return Boolean(own?.address.endsWith(`:${port}`));
}

/** @param {LiveQuorum} quorum */
function otherMembers({ data }) {
  if (!data || !isDirect(data)) return null;
  const others = data.members.filter(({ id }) => id !== data.member);
  return (
    others.length > 0 &&
    h(
      "div.others",
      null,
      "Continue on",
      others.map(({ address }) => button(address, () => continueOn(address), "small")),
    )
  );
}

/** @param {number} [lastKnownMs] @param {number} [updatedAt] on the browser's clock */
function describeAge(lastKnownMs, updatedAt) {
  if (lastKnownMs !== undefined) {
    return `This is the last known state, from ${duration(lastKnownMs)} ago.`;
  }
  if (!updatedAt) return "The data below may be out of date.";
  return `The data below is from ${timeOfDay(updatedAt + now() - Date.now())}.`;
}

/**
 * Returns whether the page is live, and a banner if not. Call it after the page requests its data.
 * @param {LiveQuorum} quorum
 * @param {boolean} [needsNoLeader] the page is live for as long as its own requests succeed
 */
export function connectionState(quorum, needsNoLeader = false) {
  const stale = stalest();
  const problem = problemOf(quorum, needsNoLeader);
  const ageMs = lastKnownAgeMs();
  if (quorum.data) answerers.add(quorum.data.member);
  if (!stale && !problem && ageMs === undefined) return { isLive: true, banner: null };
  const cause = ageMs === undefined ? "Waiting for an update." : "No leader is available.";
  const [title, text] = problem ?? [cause, stale?.error?.message ?? ""];
  const isLive = needsNoLeader && !stale && !server.isSilent && !quorum.error;
  const banner = notice(
    problem ? "error" : "warning",
    h("strong", null, title),
    ` ${text} `,
    !isLive && describeAge(ageMs, stale?.updatedAt),
    problem && otherMembers(quorum),
  );
  return { isLive, banner };
}
