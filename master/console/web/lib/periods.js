// Divides time into the periods with and without a serving leader.

/** @typedef {{time_ms: number, attributes: Record<string, string>}} Election */

/** @param {Election} election */
const gapMs = ({ attributes }) => Number(attributes.leaderless_ms ?? 0);

/**
 * Each event ends a period without a leader, and begins one with a leader. Only a new cluster has
 * no period before its first event.
 * @template {Election} T
 * @param {T[]} elections the oldest first
 * @param {number} nowMs
 * @returns {{election: T, isLed: boolean, beginMs: number, lengthMs: number}[]}
 */
export function periodsOf(elections, nowMs) {
  return elections.flatMap((election, index) => {
    const next = elections[index + 1];
    const beginMs = election.time_ms;
    const endMs = next ? next.time_ms - gapMs(next) : nowMs;
    const led = { election, isLed: true, beginMs, lengthMs: Math.max(endMs - beginMs, 0) };
    const lengthMs = gapMs(election);
    if (index === 0 && lengthMs === 0) return [led];
    return [{ election, isLed: false, beginMs: beginMs - lengthMs, lengthMs }, led];
  });
}
