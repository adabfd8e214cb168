// Watches the member that served the page, and warns when the page cannot be current.

import { getJson, now } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { timeOfDay } from "../lib/format.js";
import { live, stalest } from "../lib/live.js";
import { continueOn, session } from "../lib/session.js";
import { button, notice } from "./basics.js";

const OPTIONS = { isGlobal: true, intervalMs: 2000 };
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

/** @param {LiveQuorum} quorum @returns {[string, string] | undefined} a title and an explanation */
function problemOf({ data, error }) {
  if (error?.status === 0) {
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
  if (up > voters.length / 2) return [`Member ${data.member} is not ready:`, `${data.problem}.`];
  return [
    "The quorum is lost.",
    `Member ${data.member} reaches ${up} of ${voters.length} voters. Tasks keep running, but ` +
      "nothing can be changed until a majority is back.",
  ];
}

/** @param {LiveQuorum} quorum */
function otherMembers({ data, error }) {
  // `caprock ui` switches members by itself. If a gateway served the page, all members are listed.
  if (!data || session.info?.is_relayed) return null;
  const others = data.members.filter(({ id, address }) =>
    error ? address !== location.host : id !== data.member,
  );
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

/**
 * Returns whether the page is live, and a banner if not. Call it after the page requests its data.
 * @param {LiveQuorum} quorum
 */
export function connectionState(quorum) {
  const stale = stalest();
  const problem = problemOf(quorum);
  if (!stale && !problem) return { isLive: true, banner: null };
  const [title, text] = problem ?? ["Waiting for an update.", stale?.error?.message ?? ""];
  const since = stale && timeOfDay(stale.updatedAt + now() - Date.now());
  const banner = notice(
    problem ? "error" : "warning",
    h("strong", null, title),
    ` ${text} `,
    since ? `The data below is from ${since}.` : "The data below may be out of date.",
    problem && otherMembers(quorum),
  );
  return { isLive: false, banner };
}
