// The fields in which two definitions of a job differ, as removed and added lines.

import { h } from "../lib/dom.js";
import { withWrittenDurations } from "../lib/durations.js";
import { toYaml } from "../lib/yaml.js";

/** A line of the master's diff of a list, such as `+health.interval: "10secs"`. */
const NESTED_FIELD = /^(.)([a-z_.]+): "(\w+)"$/;

/** @param {string} field @param {unknown} value null is the default */
function linesOfValue(field, value) {
  if (value === null) return [];
  const shown = withWrittenDurations(value, field);
  // YAML would quote or indent a text, which is clearer as it is.
  const text = typeof shown === "object" ? toYaml(Object(shown)).trimEnd() : String(shown);
  return (text || JSON.stringify(shown)).split("\n");
}

/**
 * Marks the lines between the common start and the common end.
 * @param {string[]} old
 * @param {string[]} next
 */
function shortDiff(old, next) {
  const shortest = Math.min(old.length, next.length);
  let [start, end] = [0, 0];
  while (start < shortest && old[start] === next[start]) start++;
  while (start + end < shortest && old.at(-1 - end) === next.at(-1 - end)) end++;
  return [
    ...old.slice(0, start).map((line) => ` ${line}`),
    ...old.slice(start, old.length - end).map((line) => `-${line}`),
    ...next.slice(start, next.length - end).map((line) => `+${line}`),
    ...old.slice(old.length - end).map((line) => ` ${line}`),
  ];
}

/** @param {Change} change @returns {string[]} as in a unified diff */
function linesOf({ field, old, new: next, diff }) {
  if (!diff) return shortDiff(linesOfValue(field, old), linesOfValue(field, next));
  return diff.map((line) =>
    line.replace(
      NESTED_FIELD,
      (_, sign, path, text) =>
        `${sign}${path}: "${withWrittenDurations(text, `${field}.${path}`)}"`,
    ),
  );
}

/** @param {string} line */
function row(line) {
  const [sign, text] = [line[0], line.slice(1)];
  if (sign === "-") return h("del.error", null, h("span", null, sign), text);
  if (sign === "+") return h("ins.ok", null, h("span", null, sign), text);
  return h("div.muted", null, h("span"), sign === " " ? text : line);
}

/** @param {Change[]} changes */
export function changeList(changes) {
  const part = (/** @type {Change} */ change) => [
    h("dt", null, change.field),
    h("dd", null, linesOf(change).map(row)),
  ];
  return h("dl.changes", null, changes.map(part));
}
