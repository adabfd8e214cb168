// Writes JSON values as YAML. The masters read YAML, with the parser of `caprock job submit`.

import { portName } from "./json.js";

/** Text that YAML reads as itself, and not as a number, a boolean or syntax. */
const PLAIN = /^[a-z/$][\w$/.=@+ -]*(?::[\w$/.][\w$/.=@+ -]*)*(?<! )$/i;
const DURATION = /^(?:\d+(?:ms|[dhms]))+$/;
const KEYWORD = /^(?:y|n|yes|no|on|off|true|false|null|inf|infinity|nan)$/i;
/** Lines that a literal block keeps exactly. */
const BLOCK = /^[!-~][ -~]*(?:\n(?:[ -~]*[!-~])?)*(?<!\n)\n?$/;

/** @param {unknown} value */
const inline = (value) =>
  typeof value === "string" && (PLAIN.test(value) || DURATION.test(value)) && !KEYWORD.test(value)
    ? value
    : JSON.stringify(value);

/** @param {unknown} value @returns {value is object} */
const isNested = (value) => typeof value === "object" && Object.keys(value ?? {}).length > 0;

/** @param {string} line */
const indented = (line) => line && `  ${line}`;

/** @param {object} value @param {string} [field] its own key @returns {string[]} */
function lines(value, field) {
  return Object.entries(value).flatMap(([key, item]) => {
    const name = field === "named_ports" ? portName(key) : key;
    const head = Array.isArray(value) ? "-" : `${inline(name)}:`;
    if (typeof item === "string" && item.includes("\n") && BLOCK.test(item)) {
      const rows = item.replace(/\n$/, "").split("\n");
      return [`${head} ${item.endsWith("\n") ? "|" : "|-"}`, ...rows.map(indented)];
    }
    if (!isNested(item)) return [`${head} ${inline(item)}`];
    const [first, ...rest] = lines(item, key);
    if (Array.isArray(value)) return [`- ${first}`, ...rest.map(indented)];
    return [head, ...[first, ...rest].map(indented)];
  });
}

/** @param {object} value */
export const toYaml = (value) => `${lines(value).join("\n")}\n`;

/** Keeps the parser of job files from reading text as a variable. @param {string} file */
export const withoutVariables = (file) =>
  file.replace(/\$\{\{(?=(?:\s|\\[nrt])*var\.)/g, (opening) => `$${opening}`);
