// The allocator's explanation for a role, a framework or an agent.

import { h } from "../lib/dom.js";
import { percent, plural } from "../lib/format.js";
import { liveJson } from "../lib/live.js";
import { card, link, loaded, muted, notice } from "./basics.js";
import { table } from "./table.js";

/** An explanation runs the allocator, so it is requested less often than other data. */
const INTERVAL_MS = 10_000;

/** @param {OfferObstacles} subject */
function reasons({ refused, suppressed, connected, would_get, would_get_agents }) {
  if (connected === false) return "Its scheduler is disconnected.";
  if (suppressed) return "It has suppressed offers.";
  const getsOffers = Boolean(would_get_agents ?? would_get?.length);
  if (refused.length === 0) return getsOffers ? muted("nothing") : "No agent has free resources.";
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
function details({ roles, frameworks, candidates, connected }) {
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
      roles.map((role) => ({ ...role, connected })),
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

/** Names the frameworks to which an agent is offered. @param {Explanation} explanation */
function holders({ about, offers = [] }) {
  const names = new Map(offers.map((it) => [it.framework_id, it.framework_name]));
  const links = [...names].map(([framework_id, name]) => frameworkLink({ name, framework_id }));
  const text = h("span.links", null, "Unanswered offers are held by", links);
  return about === "agent" && links.length > 0 && h("footer.pager", null, text);
}

/** @param {Query} subject parameters of `/explain` */
export function explainCard(subject) {
  /** @type {import("../lib/live.js").Live<Explanation>} */
  const source = liveJson("explain", subject, { intervalMs: INTERVAL_MS });
  return card(
    "Why resources are offered, or not",
    // The allocator does not know a role that only the masters' --roles name.
    subject.role && source.error?.status === 404
      ? notice("info", "No framework has this role.")
      : loaded(source, (answer) => [
          notice("info", answer.summary),
          details(answer),
          holders(answer),
        ]),
  );
}
