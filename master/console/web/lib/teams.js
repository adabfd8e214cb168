// The teams that the user sees, and the one that is selected.

import { cluster, may } from "./cluster.js";
import { setQuery } from "./router.js";
import { store, stored } from "./storage.js";

export const DEFAULT_TEAM = "default";

/** Each tab keeps its own, so that a switch in another tab does not redirect a submission. */
let choice = stored("team") ?? undefined;

/** The list is empty in a cluster without teams. */
export const teams = () => cluster.quorum?.teams ?? [];

/** Whether the user sees any team besides the default one. */
export const hasTeams = () => teams().some(({ name }) => name !== DEFAULT_TEAM);

/** The team that lists are limited to. It is undefined for all teams. */
export function selectedTeam() {
  // Otherwise the first page would show all teams until the member has answered.
  if (!cluster.quorum) return choice;
  if (!hasTeams()) return undefined;
  const names = teams().map(({ name }) => name);
  // The team may have been deleted, or the user may have left it.
  return names.length === 1 ? names[0] : names.find((name) => name === choice);
}

/** @param {string} name is empty for all teams */
export function selectTeam(name) {
  choice = name || undefined;
  store("team", choice ?? null);
  setQuery({ offset: undefined, before: undefined });
}

/** @param {Owned} object */
export const teamOf = ({ team }) => team ?? DEFAULT_TEAM;

/** The name of an object among those of all teams. @param {Owned & {name: string}} object */
export const qualified = ({ name, team }) => (team ? `${name}@${team}` : name);

/**
 * The teams in which the user may submit, and as which user.
 * @param {string} [only] leaves out all other teams
 * @returns {Target[]}
 */
export function targets(only) {
  if (teams().length === 0) {
    const user = may().submit_as;
    return user ? [{ user }] : [];
  }
  return teams().flatMap(({ name, submit_as }) =>
    submit_as && (only ?? name) === name ? [{ team: name, user: submit_as }] : [],
  );
}

export const maySubmit = () => targets(selectedTeam()).length > 0;
