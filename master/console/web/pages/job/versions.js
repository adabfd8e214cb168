// The versions of a service, and the difference between two of them.

import { badge, button, card, empty, loaded, muted, tags } from "../../components/basics.js";
import { changeList } from "../../components/changes.js";
import { table } from "../../components/table.js";
import { getJson } from "../../lib/api.js";
import { fieldValue, h } from "../../lib/dom.js";
import { dateTime } from "../../lib/format.js";
import { isReadOnly, live } from "../../lib/live.js";
import { currentRoute, hrefWith, setQuery, withQuery } from "../../lib/router.js";
import { rollBack } from "./actions.js";

/** @param {JobDetail} job @param {number} from @param {number} to */
function difference({ id }, from, to) {
  const url = withQuery("console/jobs", { id, limit: 1, compare: `${from},${to}` });
  // Versions do not change. The job alone is kept, so that its age does not make the page stale.
  /** @type {import("../../lib/live.js").Live<JobDetail>} */
  const source = live(
    url,
    "",
    async (signal, known) => known ?? (await getJson(url, { signal })).job,
    { isOptional: true },
  );
  if (source.error?.status === 403) return empty("The values are hidden", source.error.message);
  return loaded(source, ({ changes }) => {
    if (!changes) return empty("No comparison", "This needs a newer version on the masters.");
    if (changes.length === 0) return empty("No difference", "The definitions are the same.");
    return changeList(changes);
  });
}

/**
 * By default, it compares the newest version with the one before.
 * @param {JobDetail} job
 * @param {number[]} numbers
 */
function comparison(job, numbers) {
  const { query } = currentRoute();
  const known = (/** @type {string} */ text) => numbers.find((it) => String(it) === text);
  const to = known(query.to) ?? Math.max(...numbers);
  const from = known(query.from) ?? numbers.findLast((it) => it < to) ?? to;
  const choice = (/** @type {string} */ label, /** @type {number} */ chosen) => {
    const onchange = (/** @type {Event} */ event) =>
      setQuery({ from, to, [label.toLowerCase()]: fieldValue(event) });
    const options = numbers.map((value) => h("option", { key: value, value }, `version ${value}`));
    return h(
      "label.with-icon",
      null,
      muted(label),
      h("select", { value: String(chosen), onchange }, options),
    );
  };
  const note = muted("The count is left out, because a restored version gets the current one.");
  return card(
    "Difference",
    [difference(job, from, to), h("footer.pager", null, note)],
    [choice("From", from), choice("To", to)],
  );
}

/** @param {JobDetail} job */
export function versionsTab(job) {
  const history = job.history ?? [];
  const numbers = history.map(({ version }) => version);
  const canReturnTo = (/** @type {JobVersion} */ it) =>
    job.may_change !== false && !isReadOnly() && !job.ended_at && it.version !== job.version;
  /** @type {import("../../components/table.js").Column<JobVersion>[]} */
  const columns = [
    { title: "Version", cell: (it) => h("strong", null, it.version) },
    { title: "State", cell: (it) => badge(it.state) },
    { title: "Created", cell: (it) => dateTime(it.created_at) },
    { title: "By", cell: (it) => it.author, isShown: (all) => all.some((it) => it.author) },
    {
      title: "Changed fields",
      kind: "wrap",
      cell: (it) => [tags(it.changes), it.failure && h("small", null, it.failure)],
    },
    {
      title: "Changes",
      cell: ({ version }) =>
        version !== numbers[0] &&
        h("a", { href: hrefWith({ from: undefined, to: version }) }, "Compare"),
    },
    {
      title: "Action",
      kind: "wrap",
      cell: (it) =>
        it.missing_files
          ? h("small", null, `No rollback: ${it.missing_files}`)
          : canReturnTo(it) && button("Restore", () => rollBack(job, it.version), "small"),
    },
  ];
  return [
    h("section.card", { "aria-label": "versions" }, table(columns, history.toReversed())),
    numbers.length > 1 && comparison(job, numbers),
  ];
}
