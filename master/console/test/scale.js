// Measures how long each page takes to show its data, in a cluster of 5,000 simulated agents with
// 50,000 tasks. It times a first visit with an empty browser cache, and a link within the console.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { launch, open } from "./browser.js";
import { BINARY, eventually } from "./cluster.js";

const [AGENTS, TASKS, LOADS] = [5000, 50_000, 3];
const STARTUP_MS = 300_000;
const ROW = "main tbody tr a";
/** Each route, with an element that appears only when the data has arrived. */
const PAGES = {
  "": "main .tile strong",
  agents: ROW,
  "agents?tab=map": "main .lane",
  "agents?sort=-cpus": ROW,
  tasks: ROW,
  "tasks?sort=agent": ROW,
  "tasks?q=4999": ROW,
  frameworks: ROW,
  roles: ROW,
  events: "main tbody tr",
};

/** Returns the URL of a master once all tasks are running. @param {number} parent */
async function runningMaster(parent) {
  const children = execFileSync("ps", ["-ww", "-o", "args=", "--ppid", `${parent}`]).toString();
  const url = `http://${children.match(/ master .*--listen=(\S+)/)?.[1]}/`;
  const overview = await (await fetch(`${url}console/overview`)).json();
  assert(overview.tasks.running >= TASKS, `${overview.tasks.running} tasks are running`);
  return url;
}

/**
 * Returns the page's time at which an element appears. It checks in every frame, whereas a locator
 * would check only twice a second.
 * @param {import("playwright-core").Page} page
 * @param {string} selector
 */
async function shownAt(page, selector) {
  const check = (/** @type {string} */ css) => document.querySelector(css) && performance.now();
  return Number(await (await page.waitForFunction(check, selector)).jsonValue());
}

/** @param {number[]} times */
function summary(times) {
  const sorted = times.map(Math.round).sort((a, b) => a - b);
  return `${sorted[LOADS >> 1]} ms (${sorted.join(", ")})`;
}

/** @param {string} url */
async function measure(url) {
  const browser = await launch();
  /** @type {string[]} */
  const problems = [];
  try {
    for (const [route, selector] of Object.entries(PAGES)) {
      const [first, later] = [/** @type {number[]} */ ([]), /** @type {number[]} */ ([])];
      for (let load = 0; load < LOADS; load += 1) {
        const page = await open(browser, "about:blank", problems);
        await page.goto(`${url}#/${route}`, { waitUntil: "commit" });
        first.push(await shownAt(page, selector));
        // Leaving a page discards its data.
        await page.goto(`${url}#/submit`);
        await page.locator(selector).first().waitFor({ state: "detached" });
        const startedAt = await page.evaluate((hash) => {
          location.hash = hash;
          return performance.now();
        }, `#/${route}`);
        later.push((await shownAt(page, selector)) - startedAt);
        await page.close();
      }
      console.log(`/${route}`.padEnd(20), `first visit ${summary(first)}, link ${summary(later)}`);
    }
  } finally {
    await browser.close();
  }
  assert.deepEqual(problems, []);
}

const directory = mkdtempSync(join(tmpdir(), "caprock-console-"));
const size = `--agents ${AGENTS} --agents-per-connection 10 --tasks ${TASKS}`;
// The benchmark keeps the cluster running while it waits before its first fault.
const words = `bench failover ${size} --settle 10mins --tls off --data-dir`.split(" ");
const { pid } = spawn(BINARY, [...words, join(directory, "cluster")], {
  stdio: ["ignore", "ignore", "inherit"],
  detached: true,
});
assert(pid, `cannot start ${BINARY}`);
process.once("SIGINT", () => process.exit(130));
process.once("exit", () => {
  process.kill(-pid, "SIGKILL");
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});
await measure(await eventually(() => runningMaster(pid), STARTUP_MS));
process.exit();
