// The overview: what needs attention, the quorum, and the capacity of the cluster.

import { ago, card, empty, link, loaded, muted, pageHeader } from "../components/basics.js";
import { capacityBar, legend, share, stateBar } from "../components/charts.js";
import { severityIcon } from "../components/events.js";
import { h } from "../lib/dom.js";
import { number, plural, sum } from "../lib/format.js";
import { live, liveJson } from "../lib/live.js";
import { href } from "../lib/router.js";
import { selectedTeam } from "../lib/teams.js";
import { sampleAgents } from "../lib/usage.js";
import { attention } from "./overview/attention.js";
import { membersCard, recentElectionsCard } from "./overview/quorum.js";

const RECENT_EVENTS = 6;
/** Sampling an agent takes a request, so larger samples are repeated less often. */
const SAMPLE_INTERVAL_MS = { base: 2000, perAgent: 250 };

/** @param {string} section @param {string} label @param {Counts} counts @param {string[]} main the states in the headline */
function tile(section, label, counts, main) {
  const count = main.reduce((total, state) => total + (counts[state] ?? 0), 0);
  return h(
    "section.card.tile",
    { "aria-label": label },
    h("h2", null, link(label, [section])),
    h("p", null, h("strong", null, number(count)), muted(` ${main[0]}`)),
    stateBar(counts),
    sum(counts) > 0
      ? legend(counts, (state) =>
          href([section], { state, runs: section === "jobs" ? 1 : undefined }),
        )
      : muted("none yet"),
  );
}

/** Measures a sample of agents, and assumes that the others use the same part of their allocation. @param {Overview} overview */
function actualUse({ sample, allocated }) {
  const ids = sample.agents.map(({ id }) => id);
  const intervalMs = SAMPLE_INTERVAL_MS.base + SAMPLE_INTERVAL_MS.perAgent * ids.length;
  /** @type {import("../lib/live.js").Live<Map<string, import("../lib/usage.js").Sample>>} */
  const { data, error } = live(
    "usage",
    "",
    (signal, previous) => sampleAgents(ids, signal, previous),
    { isOptional: true, intervalMs },
  );
  const estimate = (/** @type {"cpus" | "mem"} */ name) => {
    const measured = sample.agents.filter(({ id }) => data?.get(id)?.[name] !== undefined);
    if (measured.length === 0) return undefined;
    const used = measured.reduce((total, { id }) => total + (data?.get(id)?.[name] ?? 0), 0);
    const theirs = measured.reduce((total, agent) => total + agent.allocated[name], 0);
    return share(used, theirs) * allocated[name];
  };
  const isPartial = data && data.size < sample.busy_agents;
  const note = error
    ? h("span.muted", { title: error.message }, "actual use is unavailable")
    : isPartial &&
      muted(`use estimated from ${data.size} of ${plural(sample.busy_agents, "busy agent")}`);
  return {
    used: { cpus: estimate("cpus"), mem: estimate("mem"), disk: undefined, gpus: undefined },
    note,
  };
}

/** @param {Overview} overview */
function capacityCard(overview) {
  const { total, allocated } = overview;
  const names = /** @type {const} */ (["cpus", "mem", "disk", "gpus"]).filter(
    (name) => total[name] > 0,
  );
  if (names.length === 0) return card("Capacity", empty("No capacity", "No agent is reachable."));
  const { used, note } = actualUse(overview);
  const bars = names.map((name) =>
    capacityBar(name, { total: total[name], allocated: allocated[name], used: used[name] }),
  );
  return card("Capacity", h("div.padded.stack", null, bars), note);
}

function recentEventsCard() {
  /** @type {import("../lib/live.js").Live<EventPage>} */
  const source = liveJson("events", { limit: RECENT_EVENTS, team: selectedTeam() });
  const body = loaded(source, ({ events }) =>
    h(
      "ul.feed",
      null,
      events
        .slice(-RECENT_EVENTS)
        .toReversed()
        .map((event) =>
          h(
            "li",
            null,
            severityIcon(event),
            h("span.clipped", { title: event.message }, event.message),
            muted(ago(event.time_ms)),
          ),
        ),
    ),
  );
  return card("Recent events", body, link("All events", ["events"]));
}

/** @returns {View} */
export function overviewPage() {
  /** @type {import("../lib/live.js").Live<Overview>} */
  const overview = liveJson("console/overview", { team: selectedTeam() });
  /** @type {import("../lib/live.js").Live<Quorum>} */
  const quorum = liveJson("console/members", { probe: 1 }, { intervalMs: 2000 });
  const body = [
    pageHeader("Overview"),
    h(
      "div.stack",
      null,
      attention(),
      loaded(overview, (data) => [
        h(
          "div.tiles",
          null,
          tile("agents", "Agents", data.agents, ["active"]),
          data.jobs && tile("jobs", "Jobs", data.jobs.states, ["running", "degraded"]),
          tile("tasks", "Tasks", data.tasks, ["running"]),
          tile("frameworks", "Frameworks", data.frameworks, ["connected"]),
        ),
      ]),
    ),
    h(
      "div.columns",
      null,
      h("div.stack", null, membersCard(quorum), recentElectionsCard()),
      h("div.stack", null, overview.data && capacityCard(overview.data), recentEventsCard()),
    ),
  ];
  return { title: "Overview", body };
}
