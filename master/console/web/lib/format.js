// Numbers, sizes and times as text.

import { now } from "./api.js";

const decimal = new Intl.NumberFormat("en-US", { maximumFractionDigits: 2 });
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

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const [minutes, hours] = [Math.floor(seconds / 60), Math.floor(seconds / 3600)];
  if (seconds < 60) return `${seconds}s`;
  if (minutes < 60) return `${minutes}m`;
  return hours < 48 ? `${hours}h ${minutes % 60}m` : `${Math.floor(hours / 24)}d`;
}

/** @param {number} timeMs */
export function relative(timeMs) {
  const age = now() - timeMs;
  return age > -1000 ? `${duration(age)} ago` : `in ${duration(-age)}`;
}

/** @param {number} value */
const pad = (value) => String(value).padStart(2, "0");

/** In the browser's time zone. @param {number} timeMs */
export function timeOfDay(timeMs) {
  const time = new Date(timeMs);
  return [time.getHours(), time.getMinutes(), time.getSeconds()].map(pad).join(":");
}

/** In the browser's time zone. @param {number} timeMs */
export function dateTime(timeMs) {
  const time = new Date(timeMs);
  const date = [time.getFullYear(), time.getMonth() + 1, time.getDate()].map(pad).join("-");
  return `${date} ${timeOfDay(timeMs)}`;
}

/** `[80-80, 90-99]` becomes `80, 90–99`. @param {string} text */
export const ranges = (text) =>
  [...text.matchAll(/(\d+)-(\d+)/g)]
    .map(([, from, to]) => (from === to ? from : `${from}–${to}`))
    .join(", ");
