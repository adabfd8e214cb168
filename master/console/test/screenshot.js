// Takes the picture of the overview that the manual shows: a cluster with two teams and a
// few jobs. The argument is the file to write.

import assert from "node:assert/strict";
import { launch, open } from "./browser.js";
import { Cluster, USER } from "./cluster.js";
import { logIn, see } from "./steps.js";

const [FILE] = process.argv.slice(2);
const SLEEP = "exec sleep 600";
const JOBS = [
  {
    team: "shop",
    name: "storefront",
    command: SLEEP,
    count: 4,
    cpus: 0.5,
    mem: 512,
    service: true,
  },
  { team: "shop", name: "checkout", command: SLEEP, count: 2, cpus: 0.5, mem: 512, service: true },
  { team: "shop", name: "backup", command: "true", schedule: "0 3 * * *" },
  { team: "research", name: "simulate", command: SLEEP, count: 3, cpus: 1, mem: 512 },
  { team: "research", name: "prepare", command: "true" },
];

/** @param {Cluster} cluster */
async function fill(cluster) {
  for (const team of new Set(JOBS.map((job) => job.team))) {
    await cluster.run(`team create ${team} --users ${USER}`);
  }
  for (const job of JOBS) {
    cluster.write("job.json", JSON.stringify(job));
    await cluster.run("job submit job.json");
  }
  await cluster.run("job wait storefront@shop checkout@shop prepare@research");
}

assert(FILE, "name the file to write");
const cluster = new Cluster();
const browser = await launch();
try {
  await cluster.start({ masters: "--follower-mode gateway" });
  await fill(cluster);
  /** @type {string[]} */
  const problems = [];
  const page = await open(browser, `https://${cluster.masters[0]}/`, problems);
  await page.setViewportSize({ width: 1440, height: 1080 });
  await logIn(page, "ann");
  await see(page, "tolerates 1 failure");
  await see(page, "2 active");
  await see(page, "9 running");
  await page.screenshot({ path: FILE, animations: "disabled" });
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
  await cluster.stop();
}
