// The jobs whose results a job reads, in its status and in a plan.

import { link } from "../../components/basics.js";

/** @param {ResolvedInput} input */
function jobOf({ job, name, follows_schedule }) {
  const target = job === undefined ? undefined : link(`#${job}`, ["jobs", job]);
  if (follows_schedule) {
    if (target) return ["its newest run, now ", target];
    return name ? "its newest run, none yet" : "no longer a schedule";
  }
  return target ?? (name ? "of this submission" : "no run was found");
}

/** @param {ResolvedInput[]} inputs */
export function inputList(inputs) {
  return inputs.flatMap((it, at) => [
    `${at > 0 ? ", " : ""}${it.name ?? it.input} (`,
    jobOf(it),
    ")",
  ]);
}
