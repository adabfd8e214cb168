// Events of the cluster, or of one object.

import { h } from "../lib/dom.js";
import { dateTime } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { currentRoute } from "../lib/router.js";
import { empty, link, loaded, muted } from "./basics.js";
import { icon } from "./icons.js";
import { pageLink, table } from "./table.js";

const PAGE_LENGTH = 50;

/** @param {ClusterEvent} event */
export const severityIcon = ({ severity }) =>
  h(
    "span.severity",
    { class: severity === "info" ? "neutral" : severity, title: severity },
    icon(severity),
  );

/** Links to the objects that an event names. @param {ClusterEvent} event */
function subjects({ attributes }) {
  const { agent_id, hostname, framework_id, framework, task_id, job_id, job } = attributes;
  return h(
    "span.links",
    null,
    job_id && link(job ?? `job ${job_id}`, ["jobs", job_id]),
    task_id && framework_id && link("task", ["tasks", framework_id, task_id]),
    framework_id && !task_id && link(framework ?? "framework", ["frameworks", framework_id]),
    agent_id && link(hostname ?? "agent", ["agents", agent_id]),
  );
}

/** @type {import("./table.js").Column<ClusterEvent>[]} */
const COLUMNS = [
  {
    title: "Time",
    cell: (event) => h("span.with-icon", null, severityIcon(event), dateTime(event.time_ms)),
  },
  { title: "Kind", cell: (event) => h("span.tag", null, event.kind) },
  { title: "Message", kind: "wrap", cell: (event) => event.message },
  { title: "By", cell: (event) => h("span.muted.name", { title: event.who }, event.who) },
  { title: "Related", kind: "label", cell: subjects },
];

/** A page of events, the newest first. @param {Query} filter parameters of `/events` */
export function eventTable(filter) {
  const { before } = currentRoute().query;
  /** @type {import("../lib/live.js").Live<EventPage>} */
  const source = liveJson("events", { ...filter, before, limit: PAGE_LENGTH });
  return loaded(source, ({ events, more, incomplete = [] }) => {
    const kinds = incomplete.map(({ kind }) => kind).join(", ");
    return [
      events.length > 0
        ? h("div.events", null, table(COLUMNS, events.toReversed()))
        : empty("No events", "None of the events that you may see matches."),
      h(
        "footer.pager",
        null,
        muted(
          "Times are in your time zone.",
          kinds && ` Older events are no longer kept for: ${kinds}.`,
        ),
        h("span.range"),
        (before || more) && [
          pageLink("Newest", "prev", Boolean(before) && { before: undefined }),
          pageLink("Older", "next", more && { before: events[0]?.index }),
        ],
      ),
    ];
  });
}

/** @param {Query} filter */
export const eventCard = (filter) =>
  h("section.card", { "aria-label": "events" }, eventTable(filter));
