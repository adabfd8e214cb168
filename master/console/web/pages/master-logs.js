// The end of each master's log.

import { loaded, notice, pageHeader } from "../components/basics.js";
import { following, screenText } from "../components/output.js";
import { searchField } from "../components/table.js";
import { Screen } from "../lib/ansi.js";
import { getJson } from "../lib/api.js";
import { cluster } from "../lib/cluster.js";
import { h } from "../lib/dom.js";
import { live } from "../lib/live.js";
import { hrefWith, withQuery } from "../lib/router.js";

const OPTIONS = { intervalMs: 3000, isOptional: true, isResumable: true };

/** @param {string} member @param {string} [search] */
function logOf(member, search) {
  const load = async (/** @type {AbortSignal} */ signal) => {
    /** @type {{text: string}} */
    const { text } = await getJson(withQuery("console/log", { member }), { signal });
    return new Screen().write(text);
  };
  const log = live(`log ${member}`, "", load, OPTIONS);
  return [
    log.data &&
      log.error &&
      notice("warning", `The log is not being updated: ${log.error.message}`),
    loaded(log, (screen) => following(`Log of member ${member}`, screenText(screen, search))),
  ];
}

/** @param {Route} route @returns {View} */
export function masterLogsPage({ query }) {
  const { quorum } = cluster;
  const member = query.member ?? quorum?.member.toString();
  const chips = quorum?.members.map(({ id }) =>
    h(
      "a.chip",
      { href: hrefWith({ member: id }), "aria-current": String(id) === member && "true" },
      id === quorum.leader ? `Member ${id} (leader)` : `Member ${id}`,
    ),
  );
  const content = h(
    "section.card",
    null,
    h("div.toolbar", null, h("div.chips", null, chips), searchField("Filter lines")),
    member && logOf(member, query.q),
  );
  const subtitle = "The last 256 KiB since the master started.";
  return { title: "Master logs", body: [pageHeader("Master logs", { subtitle }), content] };
}
