// What every page knows about the cluster: its members, its name, and what the user may do.

/** `main.js` updates it before each rendering. @type {{quorum?: Quorum}} */
export const cluster = {};

/** Nothing is allowed until the member has answered. @returns {Partial<Allowed>} */
export const may = () => cluster.quorum?.may ?? {};
