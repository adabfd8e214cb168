// Says why a page lacks its buttons or its content, and who can change that.

import { session } from "../lib/session.js";
import { DEFAULT_TEAM, hasTeams, teams } from "../lib/teams.js";
import { notice } from "./basics.js";

/**
 * @param {string} action what the user may not do, such as "change this job"
 * @param {string} [team] the team that owns the object
 */
export function whyNot(action, team) {
  if (!session.info?.principal) return `You may not ${action} without logging in.`;
  const viewer = teams().find(({ name }) => name === team)?.viewer;
  if (viewer) {
    const admins = [...viewer.admins, "an administrator of the cluster"];
    const list = new Intl.ListFormat("en", { type: "disjunction" }).format(admins);
    return (
      `You are a viewer in the team ${team}, so you can see its jobs and tasks, but may not ` +
      `${action}. For more permissions, ask ${list}.`
    );
  }
  const owner = team && team !== DEFAULT_TEAM && hasTeams() ? `the team ${team} or of ` : "";
  return `You may not ${action}. For more permissions, ask an administrator of ${owner}the cluster.`;
}

/** @param {string} action @param {string} [team] */
export const restriction = (action, team) => notice("info", whyNot(action, team));
