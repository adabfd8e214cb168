// A field for a file, with line numbers.

import { h } from "../lib/dom.js";

/** @param {Event} event */
function scrollNumbers({ currentTarget }) {
  const { previousElementSibling, scrollTop } = /** @type {HTMLElement} */ (currentTarget);
  previousElementSibling?.scrollTo(0, scrollTop);
}

/**
 * @param {string} name
 * @param {string} value
 * @param {number} [marked] the number of a wrong line
 */
export function editor(name, value, marked = 0) {
  const numbers = value.split(/\r\n?|\n/).map((_, index) => `${index + 1}\n`);
  const gutter = numbers[marked - 1]
    ? [
        numbers.slice(0, marked - 1).join(""),
        h("mark", null, numbers[marked - 1]),
        numbers.slice(marked).join(""),
      ]
    : numbers.join("");
  return h(
    "div.editor",
    { style: { "--digits": String(numbers.length).length } },
    h("pre", { "aria-hidden": "true" }, gutter),
    // A wrapped line would be beside the numbers of the following ones.
    h("textarea", {
      name,
      rows: 20,
      wrap: "off",
      spellcheck: "false",
      value,
      onscroll: scrollNumbers,
    }),
  );
}
