// Who leads, and the role of each member, from their answers to `console/members?probe`.

/** A member that was elected but lacks a majority does not count. @param {Quorum} quorum */
export function leaderOf({ members }) {
  const leaders = members.filter(({ status }) => status?.serving);
  return leaders.sort((a, b) => (b.status?.term ?? 0) - (a.status?.term ?? 0)).at(0);
}

/** Uses the names of `caprock quorum status`. @param {Member} member @param {Quorum} quorum */
export function roleOf(member, quorum) {
  const role = member.status?.role ?? "unreachable";
  const leader = leaderOf(quorum);
  if (role === "leader" && member !== leader) {
    if (leader) return "deposed";
    // The winner of an election serves only once a majority has confirmed it.
    return member.status?.isolated ? "isolated" : "candidate";
  }
  return role === "learner" && member.is_spare ? "spare" : role;
}

/** The class that gives a member the same colour everywhere. @param {number | string} id */
export const colourOf = (id) => `series-${Number(id) % 8}`;
