// The failure tolerance of the quorum, and the transfer of its leadership.

import { send } from "../lib/api.js";
import { may } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { button } from "./basics.js";
import { confirm, field } from "./dialog.js";

/** @param {Quorum} quorum */
export function tolerance({ failure_tolerance }) {
  if (failure_tolerance === null) return h("span.badge.error", null, "no leader");
  if (failure_tolerance === 0) return h("span.badge.warning", null, "tolerates no failure");
  return h("span.badge.ok", null, `tolerates ${plural(failure_tolerance, "failure")}`);
}

/** @param {Member[]} candidates */
function transferLeadership(candidates) {
  const options = candidates.map(({ id, address }) =>
    h("option", { value: id }, `Member ${id} (${address})`),
  );
  confirm({
    title: "Transfer leadership",
    text: "The chosen member becomes the leader. Tasks keep running, and outstanding offers are rescinded.",
    fields: field("New leader", h("select", { name: "to" }, options)),
    verb: "Transfer",
    done: "Leadership was transferred.",
    run: ({ to }) => send("POST", "quorum/transfer-leader", { to: Number(to) }),
  });
}

/** @param {Quorum} quorum @param {string} [kind] */
export function transferButton({ members, failure_tolerance }, kind) {
  const candidates = members.filter((it) => it.voter && it.status?.role === "follower");
  const isPossible = failure_tolerance !== null && candidates.length > 0;
  return (
    may().transfer &&
    isPossible &&
    button("Transfer leadership", () => transferLeadership(candidates), kind)
  );
}
