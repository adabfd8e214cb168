// What the console shows while masters and agents are silent. The steps build on each other.

import assert from "node:assert/strict";
import { test } from "node:test";
import { launch, open } from "./browser.js";
import { Cluster, eventually, USER } from "./cluster.js";
import { follow, logIn, openTaskLog, see, steps } from "./steps.js";

test("machines that fall silent", async (context) => {
  const cluster = new Cluster();
  context.after(() => cluster.stop());
  const launched = launch();
  context.after(async () => (await launched).close());
  const [browser] = await Promise.all([launched, cluster.start()]);
  /** @type {string[]} */
  const problems = [];
  const page = await open(browser, `https://${cluster.masters[0]}/#/jobs`, problems);
  const step = steps(context, page, problems);
  /** @param {string[]} names @param {() => Promise<unknown>} run */
  const whileFrozen = async (names, run) => {
    for (const name of names) cluster.processes.get(name)?.kill("SIGSTOP");
    await run().finally(() => {
      for (const name of names) cluster.processes.get(name)?.kill("SIGCONT");
    });
  };

  await step("the page continues beside a silent leader", async () => {
    await logIn(page, "ann");
    await eventually(() => cluster.run("quorum transfer-leader --to 3"));
    const job = { name: "db", user: USER, service: true, command: "seq 4711; sleep 600" };
    cluster.write("db.json", JSON.stringify(job));
    await whileFrozen(["master-3"], async () => {
      await eventually(() => cluster.run("job submit db.json"));
      await see(page, "1 / 1 running");
      await see(page, /^Live/);
    });
  });

  await step("a silent master is reported, and the page leads to the others", async () => {
    await whileFrozen(["master-1"], async () => {
      await see(page, `${cluster.masters[0]} is not responding`);
      const buttons = page.getByRole("alert").getByRole("button");
      assert.deepEqual(await buttons.allInnerTexts(), cluster.masters.slice(1));
      await buttons.first().click();
      await see(page, /^Livemember 2/);
      await see(page, "1 / 1 running");
    });
  });

  await step("behind a gateway, the page keeps its address", async () => {
    const other = await open(browser, `https://${cluster.gateway}/#/jobs`, problems);
    await logIn(other, "ann");
    await see(other, /^Live/);
    await whileFrozen(["gateway"], async () => {
      await see(other, `${cluster.gateway} is not responding`);
      assert.equal(await other.getByText("Continue on").count(), 0);
    });
    await see(other, /^Live/);
    await other.close();
  });

  await step("without a quorum, jobs and logs come from the last known state", async () => {
    await whileFrozen(["master-1", "master-3"], async () => {
      await page.reload();
      await see(page, /This is the last known state, from \d+[sm] ago/);
      assert.equal(await page.getByRole("link", { name: "Submit job" }).count(), 0);
      await follow(page, "db");
      await see(page, "Instances");
      assert.equal(await page.getByRole("button", { name: "Scale" }).count(), 0);
      await follow(page, "Logs");
      await see(page, "db[0] v1 stdout │ 4711");
      await follow(page, "Summary");
      await openTaskLog(page);
      await see(page, /4710\s+4711/);
      assert.equal(await page.getByRole("button", { name: "Kill" }).count(), 0);
    });
    await page.getByRole("button", { name: "Kill" }).waitFor();
  });

  await step("an instance on a silent agent does not count as running", async () => {
    await follow(page, "Jobs");
    await whileFrozen(["node-a", "node-b"], async () => {
      await page.getByRole("row", { name: /degraded.*0 \/ 1 running, 1 unreachable/ }).waitFor();
      await follow(page, "db");
      await page.getByRole("region", { name: "Instances" }).getByText("unreachable").waitFor();
      await page.getByRole("cell", { name: "unreachable", exact: true }).waitFor();
      await follow(page, "Agents");
      await page.getByRole("row", { name: /node-a.*(disconnected|unreachable)/ }).waitFor();
    });
  });
});
