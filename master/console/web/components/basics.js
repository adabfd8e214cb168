// Small building blocks of all pages.

import { h } from "../lib/dom.js";
import { dateTime, relative } from "../lib/format.js";
import { currentRoute, href } from "../lib/router.js";
import { icon } from "./icons.js";

/** The states of all kinds of objects, in the order in which they are listed. @type {[Tone, string[]][]} */
const TONES = [
  [
    "ok",
    [
      "running",
      "active",
      "connected",
      "healthy",
      "ready",
      "leader",
      "complete",
      "current",
      "within quota",
      "in use",
    ],
  ],
  ["info", ["starting", "progressing", "canary", "scheduled", "draining", "stopping", "killing"]],
  ["pending", ["queued", "waiting"]],
  ["neutral", ["blocked"]],
  ["warning", ["degraded", "unhealthy", "paused", "disconnected"]],
  ["warning", ["deactivated", "at limit", "candidate", "rolled back", "not ready"]],
  ["warning", ["isolated", "deposed"]],
  ["error", ["failed", "lost", "unreachable"]],
  ["done", ["succeeded", "finished"]],
];
const ORDER = TONES.flatMap(([, states]) => states);

/** @param {string} state @returns {Tone} */
export const toneOf = (state) =>
  TONES.find(([, states]) => states.includes(state))?.[0] ?? "neutral";

/** The states that occur, with their counts, in a fixed order. @param {Counts} counts */
export function ordered(counts) {
  const rank = (/** @type {string} */ state) => ORDER.indexOf(state) + 1 || ORDER.length + 1;
  const present = Object.entries(counts).filter(([, count]) => count > 0);
  return present.sort(([a], [b]) => rank(a) - rank(b));
}

/** @param {string} state */
export const badge = (state) => h("span.badge", { class: toneOf(state) }, state);

/** @param {{state: string, healthy?: boolean | null}} task */
export const taskBadge = ({ state, healthy }) =>
  badge(state === "running" && healthy === false ? "unhealthy" : state);

/** @param {Child} text @param {(string | number)[]} path @param {Query} [query] */
export const link = (text, path, query) => h("a", { href: href(path, query) }, text);

/** @param {...Child} text */
export const muted = (...text) => h("span.muted", null, text);

/** @param {Child} text */
export const code = (text) => h("code", null, text);

/** Text that is cut to the width of its column, with all of it in a tooltip. @param {string} [text] */
export const clipped = (text = "") => h("span.clipped", { title: text }, text);

/**
 * A link to a task by its name, above the ID that the CLI takes.
 * @param {string} name
 * @param {string} id
 * @param {string} target
 */
export function namedTask(name, id, target) {
  // A narrow column shortens the name of the job, because the index tells its tasks apart.
  const [, job = name, index] = name.match(/^(.+)(\[\d+\](?: \S+)?)$/) ?? [];
  return [
    h("a.task-name", { href: target, "aria-label": name }, h("span", null, job), index),
    name !== id && h("small.clipped", null, id),
  ];
}

/** @param {string[]} texts */
export const tags = (texts) =>
  h(
    "span.tags",
    null,
    texts.map((text) => h("span.tag", null, text)),
  );

/** @param {number | null | undefined} timeMs */
export function ago(timeMs) {
  return timeMs ? h("time", { title: dateTime(timeMs) }, relative(timeMs)) : muted("–");
}

/** @param {string} label @param {() => void} onclick @param {string} [kind] */
export const button = (label, onclick, kind) =>
  h("button.button", { type: "button", class: kind, onclick }, label);

/** @param {string} title @param {Child} body @param {Child} [aside] */
export function card(title, body, aside) {
  const header = h("header", null, h("h2", null, title), h("div.aside", null, aside));
  return h("section.card", { "aria-label": title }, header, body);
}

/** @param {Exclude<Tone, "done" | "pending" | "neutral">} tone @param {...Child} text */
export const notice = (tone, ...text) =>
  h("div.notice", { class: tone }, icon(tone), h("div", null, text));

/** @param {string} title @param {...Child} advice */
export const empty = (title, ...advice) =>
  h("div.empty", null, h("strong", null, title), h("p", null, advice));

/** Names with their values. Those without a value are left out. @param {[string, Child][]} pairs */
export function facts(pairs) {
  const given = pairs.filter(([, value]) => value || value === 0);
  const fact = (/** @type {[string, Child]} */ [name, value]) =>
    h("div", { key: name }, h("dt", null, name), h("dd", null, value));
  return h("dl.facts", null, given.map(fact));
}

/**
 * @param {Child} title
 * @param {{parent?: Child, status?: Child, subtitle?: Child, actions?: Child}} [parts]
 */
export function pageHeader(title, { parent, status, subtitle, actions } = {}) {
  return h(
    "header.page-header",
    null,
    h(
      "div",
      null,
      parent && h("nav.crumbs", { "aria-label": "Breadcrumb" }, parent),
      h("div.title", null, h("h1", null, title), status),
      subtitle && h("p.muted", null, subtitle),
    ),
    h("div.actions", null, actions),
  );
}

/**
 * Shows the tab that the URL names, or the first. Only that tab loads its data.
 * @param {Record<string, (() => Child) | false>} contents by label
 * @param {string[]} [kept] parameters of the URL that apply to all tabs
 */
export function tabs(contents, kept = []) {
  const { path, query } = currentRoute();
  const labels = Object.keys(contents).filter((label) => contents[label]);
  const current = labels.find((label) => label.toLowerCase() === query.tab) ?? labels[0];
  const common = Object.fromEntries(kept.map((name) => [name, query[name]]));
  const tab = (/** @type {string} */ label) => {
    const target = href(path, { ...common, tab: label.toLowerCase() });
    return h("a", { key: label, href: target, "aria-current": label === current && "page" }, label);
  };
  const content = contents[current];
  return [
    h("nav.tabs", { "aria-label": "Sections" }, labels.map(tab)),
    h("div.stack", { key: current }, content ? content() : null),
  ];
}

/**
 * Shows data, or why there is none yet.
 * @template T
 * @param {import("../lib/live.js").Live<T>} source
 * @param {(data: T) => Child} show
 */
export function loaded({ data, error }, show) {
  if (data !== undefined) return show(data);
  if (error) return notice("error", error.message);
  return h("div.loading", { role: "status" }, "Loading…");
}
