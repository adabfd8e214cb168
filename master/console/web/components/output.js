// Shows the output of a program with its colours.

import { contains, PLAIN } from "../lib/ansi.js";
import { h, textIn } from "../lib/dom.js";
import { muted } from "./basics.js";

/** @typedef {import("../lib/ansi.js").Screen} Screen */

/** Building the elements of a long log takes too long to repeat every second. @type {WeakMap<Screen, {key: string, view: VNode}>} */
const views = new WeakMap();

/** Joins neighbouring plain text, also across lines. @param {Screen["lines"]} lines */
function nodesOf(lines) {
  /** @type {Child[]} */
  const nodes = [];
  let plain = "";
  for (const [row, line] of lines.entries()) {
    if (row > 0) plain += "\n";
    for (const { text, style } of line) {
      if (style === PLAIN) {
        plain += text;
        continue;
      }
      const { background, color = background && "#0d1117", classes } = style;
      const colours = { color: color ?? "", "background-color": background ?? "" };
      nodes.push(plain, h("span", { class: classes.join(" "), style: colours }, text));
      plain = "";
    }
  }
  return [nodes, plain];
}

/**
 * @param {Screen} screen
 * @param {string} [search] keeps only the lines that contain it
 * @param {string} [remedy] says how to get the output that is missing
 * @param {boolean} [isSearching] whether the search has yet to reach the end of the log
 */
export function screenText(screen, search = "", remedy = "", isSearching = false) {
  const key = `${screen.version} ${screen.isTruncated} ${isSearching} ${search}`;
  const known = views.get(screen);
  if (known?.key === key) return known.view;
  const lines = screen.lines.filter((line) => contains(line, search));
  const nothing = search
    ? lines.length === 0 && "No line matches."
    : screen.isEmpty && "No output.";
  const missing = search
    ? "Earlier output was not searched, or has too many matches."
    : "Earlier output is not shown.";
  const view = h(
    "pre",
    null,
    screen.isTruncated && remedy && muted(`${missing} ${remedy}\n`),
    nothing ? !isSearching && muted(nothing) : nodesOf(lines),
    isSearching && muted(`${nothing ? "" : "\n"}Searching…`),
  );
  views.set(screen, { key, view });
  return view;
}

/** What the box shows. A page has only one. @type {{label: string, view: VNode} | undefined} */
let shown;

/** Whether a new view would change selected text, because old lines were dropped or rewritten. @param {VNode} view */
function disturbsSelection(view) {
  const [selection, text] = [getSelection(), document.querySelector(".following pre")];
  if (!text || !selection || selection.isCollapsed || !text.contains(selection.anchorNode)) {
    return false;
  }
  const upToEnd = selection.getRangeAt(0).cloneRange();
  upToEnd.setStart(text, 0);
  if (!text.contains(upToEnd.endContainer)) upToEnd.setEnd(text, text.childNodes.length);
  return !textIn(view).startsWith(upToEnd.toString());
}

/** A box that stays scrolled to its end, unless the reader has scrolled up. @param {string} label @param {VNode} view */
export function following(label, view) {
  const isPaused = shown?.label === label && shown.view !== view && disturbsSelection(view);
  if (!shown || !isPaused) shown = { label, view };
  const props = { key: label, tabindex: 0, role: "log", "aria-label": label };
  return [
    h("div.output.following", props, shown.view),
    isPaused && h("footer.pager", null, muted("The log is paused while text is selected.")),
  ];
}
