// The allocator's explanation for a role, a framework or an agent.

import { h } from "../lib/dom.js";
import { percent, plural } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { card, link, loaded, muted, notice } from "./basics.js";
import { table } from "./table.js";

/** An explanation runs the allocator, so it is requested less often than other data. */
const INTERVAL_MS = 10_000;

/** @param {OfferObstacles} subject */
function reasons({ refused, suppressed, connected }) {
  if (connected === false) return "Its scheduler is disconnected.";
  if (suppressed) return "It has suppressed offers.";
  if (refused.length === 0) return muted("nothing");
  return refused.map(({ text, advice, agents, examples }) =>
    h(
      "p",
      null,
      `${text} `,
      muted(
        `(${plural(agents, "agent")}${examples.length > 0 ? `, such as ${examples.join(", ")}` : ""})`,
      ),
      advice && h("small", null, advice),
    ),
  );
}

/** @param {{name: string, framework_id: string}} framework */
const frameworkLink = ({ name, framework_id }) => link(name, ["frameworks", framework_id]);

/** @param {Explanation} explanation */
function details({ roles, frameworks, candidates }) {
  const common = [
    { title: "Dominant share", cell: (/** @type {{share: number}} */ it) => percent(it.share) },
    { title: "What prevents more offers", kind: /** @type {const} */ ("wrap"), cell: reasons },
  ];
  if (roles?.length) {
    return table(
      [
        {
          title: "Role",
          cell: (it) => link(it.role, ["roles", it.role]),
        },
        ...common,
      ],
      roles,
    );
  }
  if (frameworks?.length)
    return table([{ title: "Framework", cell: frameworkLink }, ...common], frameworks);
  if (!candidates?.length) return null;
  return table(
    [
      { title: "Framework", cell: frameworkLink },
      { title: "Role", cell: (it) => link(it.role, ["roles", it.role]) },
      { title: "Next allocation", kind: "wrap", cell: (it) => it.resources || muted(it.text) },
    ],
    candidates,
  );
}

/** @param {Query} subject parameters of `/explain` */
export function explainCard(subject) {
  /** @type {import("../lib/live.js").Live<Explanation>} */
  const source = liveJson("explain", subject, { intervalMs: INTERVAL_MS });
  return card(
    "Why resources are offered, or not",
    loaded(source, (answer) => [notice("info", answer.summary), details(answer)]),
  );
}
