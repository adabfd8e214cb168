// What every page knows about the cluster: its members, its name, and what the user may do.

/** `main.js` updates it before each rendering. @type {{quorum?: Quorum}} */
export const cluster = {};

/** Masters up to 0.3.0 report no permissions. Their console offered every action. @type {Allowed} */
const EVERYTHING = {
  transfer: true,
  drain: true,
  deactivate: true,
  reactivate: true,
  read_logs: false,
  submit_as: "nobody",
};

/** Nothing is allowed until the member has answered. @returns {Partial<Allowed>} */
export const may = () => (cluster.quorum ? (cluster.quorum.may ?? EVERYTHING) : {});
