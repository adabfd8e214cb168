// What fills the disk of an agent's work directory.

import { card, link, loaded, muted, notice } from "../../components/basics.js";
import { share } from "../../components/charts.js";
import { table } from "../../components/table.js";
import { getJson, onAgent } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes, percent } from "../../lib/format.js";
import { live } from "../../lib/live.js";
import { currentRoute, hrefWith } from "../../lib/router.js";

/** The agent reads every directory for a measurement. */
const INTERVAL_MS = 30_000;
/** This is longer than the agent waits for a measurement, so that its own error arrives. */
const TIMEOUT_MS = 25_000;
const BRIEF = 5;

/** @type {Record<string, string>} */
const KINDS = {
  task: "Task",
  finished_task: "Finished task",
  volume: "Volume",
  images: "Container images",
  downloads: "Cached downloads",
  hidden: "Tasks and volumes of others",
  smaller: "Smaller tasks and volumes",
  other: "Other files on the machine",
};

/** @param {DiskEntry} entry */
const describe = ({ kind, name }) => [
  KINDS[kind] ?? kind,
  name && [" ", link(name, [kind === "volume" ? "volumes" : "tasks"], { q: name })],
];

/** @param {DiskEntry} entry */
const ownerOf = ({ team, role, user }) =>
  (team && `team ${team}`) || (role && `role ${role}`) || (user && `user ${user}`);

/** @param {DiskUsage} usage */
function entryTable({ entries, total_bytes }) {
  const isCut = entries.length > BRIEF && !currentRoute().query.disk;
  const shown = table(
    [
      { title: "What", kind: "wrap", cell: describe },
      { title: "Owner", kind: "label", cell: ownerOf },
      { title: "Size", kind: "number", cell: (it) => bytes(it.bytes) },
      { title: "Share", kind: "number", cell: (it) => percent(share(it.bytes, total_bytes)) },
    ],
    isCut ? entries.slice(0, BRIEF) : entries,
  );
  const more = h("a", { href: hrefWith({ disk: "all" }) }, `Show all ${entries.length}`);
  return [shown, isCut && h("footer.pager", null, more)];
}

/** @param {string} agentId */
export function diskCard(agentId) {
  /** @type {import("../../lib/live.js").Live<DiskUsage>} */
  const source = live(
    "disk",
    agentId,
    (signal) => getJson(onAgent(agentId, "disk"), { signal, timeoutMs: TIMEOUT_MS }),
    { isOptional: true, isResumable: true, intervalMs: INTERVAL_MS },
  );
  const { data, error } = source;
  return card(
    "What fills the disk",
    error?.status === 404
      ? notice("info", "This needs a newer version of Caprock on the agent and the masters.")
      : loaded(source, entryTable),
    data && muted(`${bytes(data.free_bytes)} of ${bytes(data.total_bytes)} free`),
  );
}
