// The page of the masters under `caprock ui`, while masters are killed. The steps build on each
// other.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessibilityProblems, launch, open } from "./browser.js";
import { Cluster, eventually } from "./cluster.js";
import { follow, logIn, see, seeMember, steps } from "./steps.js";

const WIRE = /[\d.]+ ms · no lag/;

test("the page of the masters", async (context) => {
  const cluster = new Cluster();
  context.after(() => cluster.stop());
  const launched = launch();
  context.after(async () => (await launched).close());
  const started = cluster.start({ masters: "--follower-mode gateway" });
  const [browser] = await Promise.all([launched, started]);
  await cluster.addSpare();
  const first = await cluster.leader();
  const others = [1, 2, 3].filter((id) => id !== first);
  cluster.startFramework(others[0]);
  /** @type {string[]} */
  const problems = [];
  // The command is given only the master that will be killed.
  const link = await cluster.startUi(`--masters ${cluster.masters[first - 1]}`);
  const page = await open(browser, link, problems);
  const step = steps(context, page, problems);

  await step("it shows the leader, its connections, its delays and the spare", async () => {
    await follow(page, "Masters");
    await seeMember(page, first, /leader.*Agents2Frameworks1/);
    await seeMember(page, others[0], /follower.*Agents2Frameworks1/);
    await seeMember(page, others[1], /follower.*Agents2Frameworks0/);
    for (const id of [...others, 4]) await seeMember(page, id, WIRE);
    await seeMember(page, 4, /spare.*votes if a voter fails/);
    await see(page, "3 of 3 voters respond, and the quorum needs 2.");
  });

  await step("frameworks are counted only for a user who may see them all", async () => {
    // A follower asks the leader for the number, on behalf of the user.
    const url = `https://${cluster.masters[others[0] - 1]}/#/masters`;
    for (const [user, count] of Object.entries({ vic: "1", sam: "–" })) {
      const direct = await open(browser, url, problems);
      await logIn(direct, user);
      await seeMember(direct, others[0], WIRE);
      await seeMember(direct, first, new RegExp(`Agents2Frameworks${count}`));
      assert.equal(await direct.getByRole("button", { name: "Transfer leadership" }).count(), 0);
      await direct.close();
    }
  });

  await step("after kill -9 of the leader, it shows the successor and the election", async () => {
    await cluster.kill(`master-${first}`);
    await seeMember(page, first, /unreachable.*(no response|silent for)/);
    const second = await cluster.leader();
    await seeMember(page, second, /leader.*Agents2Frameworks1/);
    const name = new RegExp(`Member ${second} \\d+ member ${first} exited [\\d.]+ m?s`);
    await page.getByRole("region", { name: "Elections" }).getByRole("row", { name }).waitFor();
    await see(page, "tolerates no failure");
    assert.deepEqual(await accessibilityProblems(page), []);
  });

  await step("it outlives all masters, and is live as soon as one is back", async () => {
    await Promise.all([...others, 4].map((id) => cluster.kill(`master-${id}`)));
    await page.locator("main.stale").waitFor();
    cluster.restart(`master-${others[0]}`);
    await see(page, "The quorum is lost.");
    await see(page, "Too few voters respond");
    await page.locator("main:not(.stale)").waitFor();
    cluster.restart(`master-${first}`);
    await see(page, /leads term \d+\. 2 of 3 voters respond/);
    const elections = page.getByRole("region", { name: "Elections" });
    await elections
      .getByTitle(/^No leader for .*: no quorum without members/)
      .last()
      .waitFor();
  });

  await step("a phone shows all members", async () => {
    await page.setViewportSize({ width: 390, height: 800 });
    const members = page.getByRole("region", { name: "Quorum" }).getByRole("listitem");
    await eventually(async () => {
      const boxes = await members.evaluateAll((all) => all.map((it) => it.getBoundingClientRect()));
      assert.equal(boxes.filter(({ left, right }) => left >= 0 && right <= 390).length, 4);
      assert.equal(new Set(boxes.map(({ top }) => top)).size, 4);
    });
  });
});
