// The names under which people know tasks. Their IDs remain what links and the CLI take.

/** The end of `NAME.JOB.INDEX.ATTEMPT`, which a sidecar's ID continues with its name. */
const JOB_TASK = /^(.+)\.\d+\.(\d+)\.\d+(?:\.(?!\d+$)([^.]+))?$/;

/** @param {string} job @param {number | string} index @param {string} [sidecar] */
export const instanceName = (job, index, sidecar) =>
  `${job}[${index}]${sidecar ? ` ${sidecar}` : ""}`;

/**
 * The task `web.7.0.2` of a job is `web[0]`. Other frameworks name their tasks themselves.
 * @param {{id: string, name: string, job?: object | null}} task
 */
export function taskName({ id, name, job }) {
  const parts = job && id.match(JOB_TASK);
  return parts ? instanceName(parts[1], parts[2], parts[3]) : name || id;
}
