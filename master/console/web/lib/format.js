// Numbers, sizes and times as text.

import { now } from "./api.js";
import { terms } from "./durations.js";

const decimal = new Intl.NumberFormat("en-US", { maximumFractionDigits: 2 });
const monthAndDay = new Intl.DateTimeFormat("en-US", { month: "short", day: "numeric" });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
export const MIB = 1024 * 1024;

/** @param {number} value */
export const number = (value) => decimal.format(value);

/** @param {number} count @param {string} noun @param {string} [nouns] */
export const plural = (count, noun, nouns = `${noun}s`) =>
  `${number(count)} ${count === 1 ? noun : nouns}`;

/** @param {Counts} counts */
export const sum = (counts) => Object.values(counts).reduce((a, b) => a + b, 0);

/** @param {number} share from 0 to 1 */
export const percent = (share) =>
  share > 0 && share < 0.01 ? "<1%" : `${Math.round(share * 100)}%`;

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), BYTE_UNITS.length - 1);
  return `${number(Math.round((count / 1024 ** power) * 10) / 10)} ${BYTE_UNITS[power]}`;
}

/** An amount of a resource. @param {string} name @param {number} value */
export function amount(name, value) {
  return value !== 0 && (name === "mem" || name === "disk") ? bytes(value * MIB) : number(value);
}

/** @type {Record<string, string>} */
const RESOURCE_NAMES = { cpus: "CPUs", mem: "Memory", disk: "Disk", gpus: "GPUs" };

/** @param {string} name */
export const resourceName = (name) => RESOURCE_NAMES[name] ?? name;

/** @param {Amounts} amounts */
export function resources({ cpus, mem, disk, gpus }) {
  const parts = [
    cpus && plural(cpus, "CPU"),
    mem && `${amount("mem", mem)} memory`,
    disk && `${amount("disk", disk)} disk`,
    gpus && plural(gpus, "GPU"),
  ];
  return parts.filter(Boolean).join(", ") || "none";
}

/** The two largest units, such as `1m 30s` or `6h`. @param {number} ms */
export function duration(ms) {
  const all = terms(Math.max(0, ms)).slice(0, -1);
  const first = all.findIndex(({ count }) => count > 0);
  if (first < 0) return "0s";
  const shown = all.slice(first, first + 2).filter(({ count }) => count > 0);
  return shown.map(({ count, unit }) => count + unit).join(" ");
}

/**
 * Leaves out the seconds after the first minute, so that a list does not keep changing.
 * @param {number} ms
 */
const roughly = (ms) => duration(ms < 60_000 ? ms : ms - (ms % 60_000));

/** @param {number} timeMs */
export function relative(timeMs) {
  const age = now() - timeMs;
  return age > -1000 ? `${roughly(age)} ago` : `in ${roughly(-age)}`;
}

/** @param {number} value */
const pad = (value) => String(value).padStart(2, "0");

/** In the browser's time zone. @param {number} timeMs */
export function timeOfDay(timeMs) {
  const time = new Date(timeMs);
  return [time.getHours(), time.getMinutes(), time.getSeconds()].map(pad).join(":");
}

/**
 * `Mar 7, 14:05:00` in the browser's time zone, with the year if it is another.
 * @param {number} timeMs
 */
export function dateTime(timeMs) {
  const year = new Date(timeMs).getFullYear();
  const isThisYear = year === new Date(now()).getFullYear();
  return `${monthAndDay.format(timeMs)}, ${isThisYear ? "" : `${year}, `}${timeOfDay(timeMs)}`;
}

/** `[80-80, 90-99]` becomes `80, 90–99`. @param {string} text */
export const ranges = (text) =>
  [...text.matchAll(/(\d+)-(\d+)/g)]
    .map(([, from, to]) => (from === to ? from : `${from}–${to}`))
    .join(", ");
