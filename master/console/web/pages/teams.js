// The list of teams, and one team with its members.

import { restriction } from "../components/access.js";
import {
  button,
  card,
  code,
  empty,
  facts,
  link,
  loaded,
  muted,
  notice,
  pageHeader,
} from "../components/basics.js";
import { confirm, field } from "../components/dialog.js";
import { consumption, quotaTable } from "../components/quota.js";
import { table } from "../components/table.js";
import { ifMatch, isOutdated, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { amount, number, resourceName, resources } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { session } from "../lib/session.js";
import { DEFAULT_TEAM, teams } from "../lib/teams.js";

const PERMISSIONS = {
  viewer: "sees the team's work, but not its output",
  submitter: "sees, runs and changes the team's work",
  admin: "a submitter who also manages the members",
};

/** @returns {import("../lib/live.js").Live<TeamList>} */
const liveTeams = () => liveJson("teams");

/** What each team has, and its quotas. */
function liveShares() {
  /** @type {import("../lib/live.js").Live<Allocation>} */
  const { data } = liveJson("allocation", { limit: 0 }, { isOptional: true, isResumable: true });
  return data?.teams;
}

/** @param {TeamList} list */
const enforcement = ({ enforced }) =>
  !enforced &&
  notice(
    "warning",
    "The ACLs let everyone do everything, so teams only separate names and roles. To enforce memberships, restrict the ACLs or run ",
    code("caprock cluster close"),
    ".",
  );

/** @param {Team} team */
function rolesOf({ name, roles }) {
  if (name === DEFAULT_TEAM) return muted("all that no other team has");
  return h(
    "span.links",
    null,
    roles.map((role) => link(role, ["roles", role])),
  );
}

/** @param {Team} team */
const usersOf = ({ users }) => (users.length > 0 ? users.join(", ") : muted("set by the ACLs"));

/**
 * Shows what a team has of a resource. If one quota covers the whole team, it adds the limit.
 * @param {Allocation["teams"] | undefined} shares
 * @param {"cpus" | "mem" | "gpus"} name
 * @returns {import("../components/table.js").Column<Team>}
 */
function resourceColumn(shares, name) {
  const cell = (/** @type {Team} */ team) => {
    const share = shares?.find((it) => it.name === team.name);
    const quota = team.roles.length === 1 && share?.quotas.find((it) => it.role === team.roles[0]);
    return quota ? consumption(quota, name) : amount(name, share?.allocated[name] ?? 0);
  };
  const isShown = () =>
    Boolean(
      shares?.some(
        ({ allocated, quotas }) =>
          name !== "gpus" || allocated.gpus > 0 || quotas.some(({ limits }) => name in limits),
      ),
    );
  return { title: resourceName(name), cell, isShown };
}

/** @param {Allocation["teams"]} [shares] @returns {import("../components/table.js").Column<Team>[]} */
const teamColumns = (shares) => [
  { title: "Team", kind: "label", cell: ({ name }) => link(name, ["teams", name]) },
  { title: "Members", kind: "number", cell: ({ members }) => number(members.length) },
  { title: "Your membership", cell: ({ permissions }) => permissions ?? muted("–") },
  resourceColumn(shares, "cpus"),
  resourceColumn(shares, "mem"),
  resourceColumn(shares, "gpus"),
  { title: "Roles", kind: "wrap", cell: rolesOf },
  { title: "Runs as", kind: "label", cell: usersOf },
];

/** @returns {View} */
export function teamsPage() {
  const content = loaded(liveTeams(), (list) => [
    enforcement(list),
    h(
      "section.card",
      { "aria-label": "teams" },
      list.teams.length > 0
        ? table(teamColumns(liveShares()), list.teams)
        : empty("No teams", "Ask an administrator to add you to one."),
      h(
        "footer.pager",
        null,
        muted("Administrators create teams with ", code("caprock team create NAME"), "."),
      ),
    ),
  ]);
  return { title: "Teams", body: [pageHeader("Teams"), content] };
}

/** @param {Team} team @param {string} principal */
function pathOf(team, principal) {
  // A browser would resolve these as segments of the path, and so address the team itself.
  if (/^\.{0,2}$/.test(principal)) throw new Error("Enter the name of a principal.");
  return `teams/${team.name}/members/${encodeURIComponent(principal)}`;
}

/** @param {Team} team @param {string} principal @param {string} permissions */
function addMember(team, principal, permissions) {
  const sent = send("PUT", pathOf(team, principal), { permissions }, { "If-None-Match": "*" });
  return sent.catch((error) => {
    if (!isOutdated(error)) throw error;
    throw new Error(
      `${principal} is already a member, so nothing was changed. To set other permissions, use Change in the list.`,
    );
  });
}

/** Warns before a team loses its last administrator. @param {Team} team @param {string} [principal] */
function lastAdmin({ members }, principal) {
  const admins = members.filter(({ permissions }) => permissions === "admin");
  return (
    admins.length === 1 &&
    admins[0].principal === principal &&
    ` ${principal} is the team's only admin. Without one, only an administrator of the cluster can change its members.`
  );
}

/** @param {Team} team @param {TeamMember} [member] is absent for a new one */
function putMember(team, member) {
  const choices = Object.entries(PERMISSIONS).map(([value, text]) =>
    h("option", { value }, `${value}: ${text}`),
  );
  confirm({
    title: member ? `Change ${member.principal} in ${team.name}` : `Add a member to ${team.name}`,
    text: [
      "The permissions apply immediately, also to open sessions.",
      lastAdmin(team, member?.principal),
    ],
    fields: [
      !member &&
        field(
          "Principal",
          h("input", { name: "principal", required: true, autocomplete: "off" }),
          "The user name of a password, or the name in a certificate.",
        ),
      field(
        "Permissions",
        h("select", { name: "permissions", value: member?.permissions ?? "submitter" }, choices),
      ),
    ],
    verb: member ? "Change" : "Add",
    done: member ? `The permissions of ${member.principal} were changed.` : "The member was added.",
    run: ({ principal, permissions }) =>
      member
        ? send("PUT", pathOf(team, member.principal), { permissions }, ifMatch(team.revision))
        : addMember(team, principal.trim(), permissions),
  });
}

/** @param {Team} team @param {TeamMember} member */
function removeMember(team, { principal }) {
  const who = principal === session.info?.principal ? "You lose" : `${principal} loses`;
  confirm({
    title: `Remove ${principal} from ${team.name}`,
    text: [
      `${who} the permissions of this membership immediately, also in open sessions. The team's jobs keep running.`,
      lastAdmin(team, principal),
    ],
    verb: "Remove",
    isDestructive: true,
    done: `${principal} was removed from ${team.name}.`,
    run: () => send("DELETE", pathOf(team, principal)),
  });
}

/** @param {Team} team */
const isManagedByUser = (team) =>
  teams().some(({ name, manage_members }) => name === team.name && manage_members);

/** @param {Team} team */
function membersCard(team) {
  const mayManage = isManagedByUser(team);
  const actions = (/** @type {TeamMember} */ member) =>
    h(
      "span.links",
      null,
      button("Change", () => putMember(team, member), "small"),
      button("Remove", () => removeMember(team, member), "small danger"),
    );
  /** @type {import("../components/table.js").Column<TeamMember>[]} */
  const columns = [
    { title: "Principal", kind: "label", cell: (it) => h("strong", null, it.principal) },
    { title: "Permissions", cell: (it) => it.permissions },
    { title: "Actions", kind: "number", cell: actions, isShown: () => mayManage },
  ];
  return card(
    "Members",
    team.members.length > 0
      ? table(columns, team.members)
      : empty("No members", "Only the ACL file grants access to this team."),
    mayManage && button("Add member", () => putMember(team), "small"),
  );
}

/** @param {Route} route @returns {View} */
export function teamPage({ path: [, name] }) {
  const body = loaded(liveTeams(), (list) => {
    const team = list.teams.find((it) => it.name === name);
    if (!team) return notice("error", `There is no team '${name}', or you may not see it`);
    const share = liveShares()?.find((it) => it.name === name);
    return [
      pageHeader(name, { parent: link("Teams", ["teams"]) }),
      enforcement(list),
      teams().length > 0 && !isManagedByUser(team) && restriction("change the members", name),
      h(
        "section.card",
        null,
        facts([
          ["Roles", rolesOf(team)],
          ["Runs as", usersOf(team)],
          ["Your membership", team.permissions],
          ["Allocated", share && resources(share.allocated)],
          ["Quota", share?.quotas.length === 0 && "none"],
        ]),
      ),
      share?.quotas.map((quota) => card(`Quota of the role ${quota.role}`, quotaTable(quota))),
      membersCard(team),
    ];
  });
  return { title: name, body };
}
