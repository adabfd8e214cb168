// Draws the leader above the other members, with a wire to each. The elements keep their order, and
// only their positions change, so the browser animates a change of leader.

import { badge } from "../../components/basics.js";
import { h } from "../../lib/dom.js";
import { duration, number, plural } from "../../lib/format.js";
import { colourOf, leaderOf, roleOf } from "../../lib/quorum.js";

/** Positions are percentages of the diagram's width. */
const CENTRE = 50;

/** @typedef {{tone: "ok" | "warning" | "error", label: string}} Wire */

/** @param {number} ms */
const delay = (ms) => `${ms < 10 ? Math.max(ms, 0.1).toFixed(1) : number(Math.round(ms))} ms`;

/** Describes the leader's connection to a member. @param {Member} member @returns {Wire} */
function wireTo({ status, round_trip_ms, lag_entries, last_contact_ms, replication }) {
  // The leader reports a member as unreachable only after 2 seconds.
  if (replication?.state === "unreachable" || (!status && !round_trip_ms)) {
    const silenceMs = last_contact_ms ?? 0;
    const label = silenceMs < 1000 ? "no response" : `silent for ${duration(silenceMs)}`;
    return { tone: "error", label };
  }
  if (lag_entries === null) return { tone: "warning", label: "connecting" };
  const lag = lag_entries ? `${plural(lag_entries, "entry", "entries")} behind` : "no lag";
  return {
    tone: replication && replication.state !== "current" ? "warning" : "ok",
    label: round_trip_ms ? `${delay(round_trip_ms)} · ${lag}` : lag,
  };
}

/** Returns the remarks that the role and the wire do not convey. @param {Member} member */
function remarksOn({ status, voter, seat, replication }, isSpare = false) {
  const isBehind = replication && !["current", "unreachable"].includes(replication.state);
  const isPlainSpare = isSpare && seat === "is a spare";
  return [
    isPlainSpare ? "votes if a voter fails" : (seat ?? (!voter && "has no vote")),
    isBehind ? replication.description : status?.problem,
  ].filter(Boolean);
}

/** @param {string} name @param {number | null | undefined} count */
const figure = (name, count) =>
  h(
    "div",
    null,
    h("dt", null, name),
    h("dd", null, typeof count === "number" ? number(count) : "–"),
  );

/** @param {Member} member @param {string} role */
function memberCard(member, role) {
  const { id, address, status } = member;
  return h(
    "div.master",
    null,
    h(
      "header",
      null,
      h("span.avatar", { class: colourOf(id), "aria-hidden": "true" }, id),
      h("strong", null, `Member ${id}`),
      badge(role),
      h("small.clipped", { title: address }, address),
    ),
    h("dl", null, figure("Agents", status?.agents), figure("Frameworks", status?.frameworks)),
    remarksOn(member, role === "spare").map((remark) => h("small.remark", null, remark)),
  );
}

/** @param {Quorum} quorum */
function vacancy({ members }) {
  const voters = members.filter(({ voter }) => voter);
  const hasMajority = voters.filter(({ status }) => status).length > voters.length / 2;
  return h(
    "div.vacancy",
    { class: hasMajority ? "warning" : "error" },
    h("strong", null, "No leader"),
    h("small", null, hasMajority ? "The voters are electing one" : "Too few voters respond"),
  );
}

/** @param {Quorum} quorum */
export function diagram(quorum) {
  const leader = leaderOf(quorum);
  const others = quorum.members.filter((member) => member !== leader);
  const row = others.toSorted((a, b) => Number(b.voter) - Number(a.voter));
  const xOf = (/** @type {Member} */ member) =>
    member === leader ? CENTRE : ((row.indexOf(member) + 0.5) / row.length) * 100;
  const path = (/** @type {Member} */ member) =>
    h("path", {
      key: `${leader?.id} ${member.id}`,
      class: `${wireTo(member).tone} ${member.voter ? "" : "voteless"}`,
      d: `M${CENTRE} 0C${CENTRE} 75 ${xOf(member)} 15 ${xOf(member)} 100`,
    });
  const seat = (/** @type {Member} */ member) => {
    const role = roleOf(member, quorum);
    const wire = leader && member !== leader && wireTo(member);
    const classes = [`is-${role}`, !member.voter && "voteless"].filter(Boolean).join(" ");
    const title = "The round trip of the leader's heartbeats, and the lag of the member's log";
    return h(
      "li",
      { key: member.id, class: classes, style: { "--x": xOf(member) } },
      memberCard(member, role),
      wire && h("span.wire", { class: wire.tone, title }, wire.label),
    );
  };
  const box = { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };
  return h(
    "div.scroll",
    { tabindex: 0 },
    h(
      "div.quorum",
      { style: { "--columns": Math.max(row.length, 1) } },
      leader ? h("svg", box, row.map(path)) : vacancy(quorum),
      h("ul", null, quorum.members.map(seat)),
    ),
  );
}
