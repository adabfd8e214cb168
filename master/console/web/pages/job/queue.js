// A waiting job's place in the queue, and what is in its way.

import { link } from "../../components/basics.js";
import { now } from "../../lib/api.js";
import { dateTime, relative } from "../../lib/format.js";

/** @param {Job} job @returns {Child} */
export function obstacleOf({ obstacle }) {
  if (!obstacle) return undefined;
  const { kind, job, role, agent } = obstacle;
  const other = job ? link(`job #${job}`, ["jobs", job]) : "a job of another owner";
  const owner = role ? ["role ", link(role, ["roles", role])] : "another role";
  /** @type {Record<string, Child>} */
  const texts = {
    waiting_job: [other, ", which is ahead in the queue"],
    running_job: [other, ", which is running"],
    limit: ["the limit of ", owner],
    guarantee: ["the guarantee of ", owner],
    maintenance: `the maintenance of ${agent}`,
    frameworks: "the tasks of frameworks",
  };
  return texts[kind];
}

/** Tasks rarely use their whole time limits, so a start is a bound. @param {number} timeMs */
const soon = (timeMs) => (timeMs > now() + 1000 ? `${relative(timeMs)} or sooner` : "now");

/** @param {Job} job */
export function expectedStart({ position, expected_start }) {
  if (!position) return undefined;
  return expected_start ? `${dateTime(expected_start)} (${soon(expected_start)})` : "unknown";
}

/** @param {Job} job */
export function placeOf({ position, expected_start }) {
  if (!position) return "";
  return `position ${position}${expected_start ? `, starts ${soon(expected_start)}` : ""}`;
}
