// Durations as people write them. A job file accepts the same form.

/** @type {[string, number][]} */
const UNITS = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["m", 60_000],
  ["s", 1000],
  ["ms", 1],
];

/** The paths of the durations in a job, without the positions in lists. */
const FIELDS = new Set([
  ..."backoff time_limit duration lost_after stop_grace warn_before identity.ttl".split(" "),
  ...["min_healthy_time", "progress_deadline", "stop_delay"].map((name) => `service.${name}`),
  ...["interval", "timeout", "grace"].flatMap((name) => [
    `service.health.${name}`,
    `sidecars.health.${name}`,
  ]),
]);

/**
 * Splits a duration into all units, the largest first, such as `0d`, `1h`, `30m`.
 * @param {number} ms
 */
export function terms(ms) {
  return UNITS.map(([unit, length], index) => {
    const rest = index === 0 ? ms : ms % UNITS[index - 1][1];
    return { count: Math.floor(rest / length), unit };
  });
}

/** `5400secs` of the API becomes exactly `1h30m`. Other text is unchanged. @param {string} text */
export function written(text) {
  const [, digits, unit] = text.match(/^(\d+)(secs|ms)$/) ?? [];
  if (!digits) return text;
  const all = terms(Number(digits) * (unit === "secs" ? 1000 : 1));
  return all.map((it) => (it.count > 0 ? it.count + it.unit : "")).join("") || "0s";
}

/**
 * Rewrites the durations in a job or in one of its fields, but no text that only looks like one.
 * @template T
 * @param {T} value
 * @param {string} [path] of the field, such as `service.health`
 * @returns {T}
 */
export function withWrittenDurations(value, path = "") {
  /** @param {unknown} item @param {string} at @returns {unknown} */
  const rewrite = (item, at) => {
    if (typeof item === "string") return FIELDS.has(at) ? written(item) : item;
    if (Array.isArray(item)) return item.map((inner) => rewrite(inner, at));
    if (typeof item !== "object" || item === null) return item;
    const fields = Object.entries(item);
    return Object.fromEntries(
      fields.map(([name, inner]) => [name, rewrite(inner, at ? `${at}.${name}` : name)]),
    );
  };
  return /** @type {T} */ (rewrite(value, path));
}
