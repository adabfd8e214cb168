// Joins the output of several tasks. Logs have no timestamps, so lines are in the order of arrival.

import { PLAIN, Screen } from "./ansi.js";

/** @typedef {import("./ansi.js").Span} Span */
/** @typedef {{source: Screen, prefix: Span, spans: Span[]}} Entry */

const WEIGHT_MAX = 500_000;
/** Every styled span is an element, which costs a browser as much as many characters. */
const SPAN_WEIGHT = 25;
/** @type {Span} */
const GAP = { text: "[earlier output is not shown]", style: { classes: ["faint"] } };

/** @param {Entry} entry */
const weightOf = ({ prefix, spans }) =>
  [prefix, ...spans].reduce(
    (total, { text, style }) => total + text.length + (style === PLAIN ? 0 : SPAN_WEIGHT),
    0,
  );

/**
 * Returns the newest entries that fit, and at least one.
 * @param {Entry[]} entries
 * @param {number} weight
 */
function newest(entries, weight) {
  let rest = weight;
  const excess = entries.findLastIndex((entry) => {
    rest -= weightOf(entry);
    return rest < 0;
  });
  return entries.slice(Math.min(excess + 1, entries.length - 1));
}

export class MergedLog {
  /** All lines with their prefixes. */
  screen = new Screen();
  /** @type {Entry[]} */
  #entries = [];
  /** A task can continue or overwrite its last line after it was taken. @type {WeakSet<Span[]>} */
  #taken = new WeakSet();
  /** @type {WeakMap<Screen, number>} */
  #versions = new WeakMap();

  /**
   * Moves the new lines of one stream here.
   * @param {Screen} source keeps only its unfinished line
   * @param {Span} prefix
   * @param {number} streams how many share this log, so that one read does not displace the others
   */
  take(source, prefix, streams) {
    if (source.version === (this.#versions.get(source) ?? 0)) return;
    this.#versions.set(source, source.version);
    const finished = source.lines.splice(0, source.lines.length - 1);
    const lines = source.isEmpty ? finished : [...finished, source.lines[0]];
    const entryOf = (/** @type {Span[]} */ spans) => ({ source, prefix, spans });
    const fresh = lines.filter((it) => !this.#taken.has(it)).map(entryOf);
    this.#taken.add(lines.at(-1) ?? []);
    const kept = newest(fresh, WEIGHT_MAX / (streams + 1));
    const gap = source.isTruncated || kept.length < fresh.length ? [entryOf([GAP])] : [];
    source.isTruncated = false;
    const all = this.#entries.concat(gap, kept);
    this.#entries = newest(all, WEIGHT_MAX);
    // A search hides the line that marks a gap.
    const hasHiddenGap = gap.length > 0 && Boolean(source.search);
    this.screen.isTruncated ||= this.#entries.length < all.length || hasHiddenGap;
    this.#show();
  }

  /** Removes the lines of one stream. @param {Screen} source */
  drop(source) {
    this.#entries = this.#entries.filter((it) => it.source !== source);
    this.#show();
  }

  #show() {
    const lines = this.#entries.map((it) => [it.prefix, ...it.spans]);
    this.screen.lines = lines.length > 0 ? lines : [[]];
    this.screen.version += 1;
  }
}
