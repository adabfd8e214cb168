// Tables, and lists that the server searches, sorts and pages. Their state is in the URL.

import { fieldValue, h, textIn } from "../lib/dom.js";
import { number, sum } from "../lib/format.js";
import { currentRoute, hrefWith, setQuery } from "../lib/router.js";
import { session } from "../lib/session.js";
import { empty, loaded, muted, ordered, toneOf } from "./basics.js";
import { icon } from "./icons.js";

const TYPING_PAUSE_MS = 200;

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {string} [sort] the server's name of the column, with `-` if it starts descending
 * @property {"number" | "label" | "team" | "fill" | "wrap"} [kind] a label or a team may be cut off
 * @property {(rows: Row[]) => boolean} [isShown]
 */

/** The parameters of the URL that the server's lists take. */
export function listQuery() {
  const { q, state, sort, offset } = currentRoute().query;
  return { q, state, sort, offset };
}

/** @template Row @param {Column<Row>} column @param {string} [order] */
function heading({ title, sort, kind }, order) {
  if (!sort || !order) return h("th", { key: title, class: kind, scope: "col" }, title);
  const name = sort.replace("-", "");
  const direction = { [name]: "ascending", [`-${name}`]: "descending" }[order];
  const next = direction ? (order === name ? `-${name}` : name) : sort;
  return h(
    "th",
    { key: title, class: kind, scope: "col", "aria-sort": direction },
    h("a", { href: hrefWith({ sort: next, offset: undefined }) }, title),
  );
}

/** Puts the text of a cell into its tooltip. @param {Event} event */
function showWhole({ currentTarget: cell }) {
  if (cell instanceof HTMLElement) cell.title = cell.textContent;
}

/**
 * Identifies the object of a row, so that the focus stays on it when other rows come and go. A row
 * without any of these fields is identified by its position.
 * @param {unknown} row
 */
function keyOf(row) {
  const { index, id, name, principal, version, team, framework_id, agent_id, launch } = Object(row);
  const own = index ?? id ?? name ?? principal ?? version;
  return own === undefined ? undefined : [own, id, team, framework_id, agent_id, launch].join("/");
}

/** @template Row @param {Column<Row>[]} all @param {Row[]} rows @param {string} [order] */
export function table(all, rows, order) {
  const columns = all.filter(({ isShown }) => isShown?.(rows) ?? true);
  const isCut = (kind = "") => kind === "label" || kind === "team";
  const cellOf = (/** @type {Column<Row>} */ { title, cell, kind }, /** @type {Row} */ row) => {
    const onmouseenter = isCut(kind) ? showWhole : undefined;
    const node = h("td", { key: title, class: kind, "data-title": title, onmouseenter }, cell(row));
    if (/^–?$/.test(textIn(node))) node.props.class = `${kind ?? ""} blank`;
    return node;
  };
  const line = (/** @type {Row} */ row) =>
    h(
      "tr",
      { key: keyOf(row) },
      columns.map((column) => cellOf(column, row)),
    );
  return h(
    "div.scroll",
    { tabindex: 0 },
    h(
      "table",
      null,
      h(
        "thead",
        null,
        h(
          "tr",
          null,
          columns.map((column) => heading(column, order)),
        ),
      ),
      h("tbody", null, rows.map(line)),
    ),
  );
}

let typingTimer = 0;

/**
 * A field for the parameter `q`.
 * @param {string} placeholder
 * @param {{keepsPage?: boolean}} [options]
 */
export function searchField(placeholder, { keepsPage } = {}) {
  const reset = keepsPage ? {} : { offset: undefined, before: undefined };
  const oninput = (/** @type {Event} */ event) => {
    const [q, page] = [fieldValue(event), location.hash];
    clearTimeout(typingTimer);
    typingTimer = setTimeout(() => {
      if (location.hash === page) setQuery({ q, ...reset });
    }, TYPING_PAUSE_MS);
  };
  const value = currentRoute().query.q ?? "";
  return h(
    "label.search",
    null,
    icon("search"),
    h("input", { type: "search", placeholder, "aria-label": placeholder, value, oninput }),
  );
}

/** @param {Counts} states */
export function stateFilter(states) {
  const chosen = currentRoute().query.state?.split(",") ?? [];
  const chip = (/** @type {string | undefined} */ state, /** @type {number} */ count) => {
    const isChosen = state ? chosen.includes(state) : chosen.length === 0;
    return h(
      "a.chip",
      {
        key: state,
        href: hrefWith({ state, offset: undefined }),
        "aria-current": isChosen && "true",
      },
      state && h("i.dot", { class: toneOf(state) }),
      state ?? "all",
      muted(number(count)),
    );
  };
  return h(
    "div.chips",
    null,
    chip(undefined, sum(states)),
    ordered(states).map(([state, count]) => chip(state, count)),
    chosen.filter((state) => !states[state]).map((state) => chip(state, 0)),
  );
}

/** @param {string} label @param {"prev" | "next"} rel @param {Query | false} changes */
export function pageLink(label, rel, changes) {
  if (!changes) return h("span.button.small", { "aria-disabled": "true" }, label);
  return h("a.button.small", { rel, href: hrefWith(changes) }, label);
}

/** @param {Pick<Page<unknown>, "rows" | "offset" | "limit" | "matched">} page @param {Child} [note] */
export function pager({ rows, offset, limit, matched }, note) {
  const range = `${number(offset + 1)}–${number(offset + rows.length)} of ${number(matched)}`;
  return h(
    "footer.pager",
    null,
    muted(note),
    h("span.range", null, range),
    matched > limit && [
      pageLink("Previous", "prev", offset > 0 && { offset: Math.max(0, offset - limit) }),
      pageLink("Next", "next", offset + limit < matched && { offset: offset + limit }),
    ],
  );
}

/**
 * @template Row
 * @param {import("../lib/live.js").Live<Page<Row>>} source
 * @param {object} options
 * @param {string} options.noun in the plural
 * @param {Child} options.advice what to do if there are none at all
 * @param {Column<Row>[] | ((rows: Row[]) => Child)} options.layout
 * @param {string} [options.team] the team that the list is limited to
 * @param {boolean} [options.isPartial] whether the user's permissions may hide rows of that team
 * @param {Child} [options.note]
 * @param {Child} [options.filters] more controls for the toolbar
 */
export function list(source, { noun, advice, layout, team, isPartial, note, filters }) {
  const reset = hrefWith({ q: undefined, state: undefined, offset: undefined });
  // The masters do not say whether they have left out the objects of other teams and users.
  const mayHide = isPartial || (!team && session.info?.principal);
  const where = (team ? ` in the team ${team}` : "") + (mayHide ? " that you may see" : "");
  const body = loaded(source, (page) => {
    if (page.total === 0) return empty(`No ${noun}${where}`, advice);
    if (page.matched === 0) {
      return empty(
        `No ${noun}${where} match`,
        h("a", { href: reset }, `Show all ${number(page.total)}`),
      );
    }
    const rows = Array.isArray(layout) ? table(layout, page.rows, page.sort) : layout(page.rows);
    return [rows, pager(page, note)];
  });
  return h(
    "section.card",
    { "aria-label": noun },
    h(
      "div.toolbar",
      null,
      searchField(`Search ${noun}`),
      source.data && stateFilter(source.data.states),
      filters,
    ),
    body,
  );
}
