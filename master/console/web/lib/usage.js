// Measures the CPU and memory that containers actually use.

import { getJson, onAgent } from "./api.js";
import { MIB } from "./format.js";

const TIMEOUT_MS = 4000;
const HISTORY_LENGTH = 60;

/**
 * @typedef {object} Sample
 * @property {number} timeMs
 * @property {number} mem in MiB
 * @property {number} [cpus] unknown until there are two samples
 * @property {Container[]} containers
 */

/** @param {NonNullable<Container["statistics"]>} statistics */
const cpuSeconds = (statistics) =>
  (statistics.cpus_user_time_secs ?? 0) + (statistics.cpus_system_time_secs ?? 0);

/** @typedef {{mem: number, cpus?: number}} Use */

/**
 * The use of one container. Its CPU use is unknown without an earlier measurement.
 * @param {NonNullable<Container["statistics"]>} statistics
 * @param {Container["statistics"]} before
 * @returns {Use}
 */
export function useOf(statistics, before) {
  const mem = (statistics.mem_rss_bytes ?? 0) / MIB;
  if (!before || statistics.timestamp <= before.timestamp) return { mem };
  const seconds = Math.max(0, cpuSeconds(statistics) - cpuSeconds(before));
  return { mem, cpus: seconds / (statistics.timestamp - before.timestamp) };
}

/**
 * The total use of the containers of an agent. CPU use is the average since the previous sample.
 * @param {string} agentId
 * @param {AbortSignal} signal
 * @param {Sample} [previous]
 * @param {(container: Container) => boolean} [isWanted]
 * @returns {Promise<Sample>}
 */
export async function sample(agentId, signal, previous, isWanted = () => true) {
  /** @type {Container[]} */
  const all = await getJson(onAgent(agentId, "containers"), { signal, timeoutMs: TIMEOUT_MS });
  const containers = all.filter((container) => container.statistics && isWanted(container));
  const earlier = new Map(previous?.containers.map((it) => [it.container_id, it.statistics]));
  let [cpus, mem] = [0, 0];
  for (const { container_id, statistics } of containers) {
    const use = statistics && useOf(statistics, earlier.get(container_id));
    mem += use?.mem ?? 0;
    cpus += use?.cpus ?? 0;
  }
  return { timeMs: Date.now(), containers, mem, cpus: previous ? cpus : undefined };
}

/**
 * Adds a sample to a history.
 * @param {string} agentId
 * @param {AbortSignal} signal
 * @param {Sample[]} history
 * @param {(container: Container) => boolean} [isWanted]
 */
export async function extendHistory(agentId, signal, history, isWanted) {
  const next = await sample(agentId, signal, history.at(-1), isWanted);
  return [...history, next].slice(-HISTORY_LENGTH);
}

/**
 * Samples several agents, two at a time to leave connections for the rest of the page. Agents that
 * do not answer are left out, and it fails only if none does.
 * @param {string[]} agentIds
 * @param {AbortSignal} signal
 * @param {Map<string, Sample>} [previous]
 */
export async function sampleAgents(agentIds, signal, previous) {
  /** @type {Map<string, Sample>} */
  const samples = new Map();
  /** @type {unknown[]} */
  const errors = [];
  const waiting = agentIds.values();
  const work = async () => {
    for (const id of waiting) {
      if (signal.aborted || errors.length > samples.size + 3) return;
      await sample(id, signal, previous?.get(id)).then(
        (result) => samples.set(id, result),
        (error) => errors.push(error),
      );
    }
  };
  await Promise.all([work(), work()]);
  if (samples.size === 0 && errors.length > 0) throw errors[0];
  return samples;
}
