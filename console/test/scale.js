// Measures how long each page takes to show its data, in a cluster of 5,000 simulated agents with
// 50,000 tasks. Each load starts with an empty browser cache.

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

/** @param {string} url */
async function measure(url) {
  const browser = await launch();
  /** @type {string[]} */
  const problems = [];
  try {
    for (const [route, selector] of Object.entries(PAGES)) {
      const times = [];
      for (let load = 0; load < LOADS; load += 1) {
        const page = await open(browser, "about:blank", problems);
        await page.goto(`${url}#/${route}`, { waitUntil: "commit" });
        // A locator would check only twice a second, so this function checks in every frame.
        await page.waitForFunction((css) => document.querySelector(css), selector);
        times.push(Math.round(await page.evaluate(() => performance.now())));
        await page.close();
      }
      times.sort((a, b) => a - b);
      console.log(`/${route}`.padEnd(20), `${times[LOADS >> 1]} ms (${times.join(", ")})`);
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
