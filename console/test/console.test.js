// Clicks through the console of a real cluster. The steps build on each other.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { launch, open } from "./browser.js";
import { Cluster, eventually, USER } from "./cluster.js";

/** @typedef {import("playwright-core").Page} Page */

const MARKUP = "<img src=x onerror=alert(1)> größe";

/** @param {Page} page @param {string} name @param {string} password */
async function logIn(page, name, password = `secret-of-${name}`) {
  await page.getByLabel("User name").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}

/** @param {Page} page @param {string} name */
const follow = (page, name) => page.getByRole("link", { name, exact: true }).first().click();

/** @param {Page} page @param {string | RegExp} text */
const see = (page, text) => page.getByText(text).first().waitFor();

/** Clicks a button and confirms. @param {Page} page @param {string} name @param {string} [value] */
async function act(page, name, value) {
  await page.getByRole("button", { name, exact: true }).click();
  const dialog = page.getByRole("dialog");
  if (value) await dialog.locator("input").fill(value);
  await dialog.getByRole("button").last().click();
}

/** The ID of the leader, according to the overview. @param {Page} page */
async function leaderOn(page) {
  const row = page.getByRole("region", { name: "Quorum" }).getByRole("row", { name: /leader/ });
  return Number(await row.locator("strong").textContent());
}

test("an operator's day", async (context) => {
  const cluster = new Cluster();
  context.after(() => cluster.stop());
  const launched = launch();
  context.after(async () => (await launched).close());
  const [browser] = await Promise.all([launched, cluster.start()]);
  /** @type {string[]} */
  const problems = [];
  const page = await open(browser, `https://${cluster.masters[0]}/`, problems);
  let hasFailed = false;
  const step = (/** @type {string} */ name, /** @type {() => Promise<void>} */ run) =>
    context.test(name, { skip: hasFailed && "an earlier step failed" }, async () => {
      hasFailed = true;
      await run().catch(async (error) => {
        console.error(await page.locator("body").innerText(), problems);
        throw error;
      });
      assert.deepEqual(problems, []);
      hasFailed = false;
    });

  await step("only the right password logs in", async () => {
    await logIn(page, "ann", "secret-of-bob");
    await see(page, "Wrong user name or password");
    await logIn(page, "ann");
    await see(page, "tolerates 1 failure");
    await see(page, "2 active");
  });

  await step("a service is submitted, and its log is followed as text", async () => {
    await page.keyboard.type("gj");
    await follow(page, "Submit job");
    await page.getByLabel("Name", { exact: true }).fill("web");
    await page.getByRole("button", { name: "Review and submit" }).click();
    await page.locator("form").getByRole("alert").waitFor();
    await page.getByLabel("Run as user").fill(USER);
    const loop = "for n in $(seq 900); do echo tick $n; sleep 0.2; done";
    await page.getByLabel("Command").fill(`echo "$GREETING" | tee page.html; ${loop}`);
    await page.getByLabel("Environment").fill(`GREETING=${MARKUP}`);
    await act(page, "Review and submit");
    await follow(page, "Logs");
    await see(page, MARKUP);
    const ticks = async () => (await page.getByRole("log").innerText()).match(/tick \d+/g) ?? [];
    const before = (await ticks()).length;
    await see(page, `tick ${before + 2}`);
    const lines = await ticks();
    assert.deepEqual(
      lines,
      lines.map((_, index) => `tick ${index + 1}`),
    );
    await follow(page, "Files");
    await follow(page, "page.html");
    await see(page, MARKUP);
    assert.equal(await page.locator("main img").count(), 0);
  });

  await step("a gateway serves the console below a path, and the ACLs apply", async () => {
    const other = await open(browser, `https://${cluster.gateway}/master#/tasks`, problems);
    await logIn(other, "bob");
    await see(other, "No tasks");
    await follow(other, "Jobs");
    await see(other, "No jobs");
    await follow(other, "Agents");
    await follow(other, "Map");
    await see(other, "1 task");
    assert.equal(await other.locator(".lane a").count(), 0);
    await follow(other, "node-a");
    await act(other, "Drain");
    await other.getByRole("dialog").getByRole("alert").waitFor();
    await other.close();
  });

  await step("draining its agent moves the service", async () => {
    const host = await page.getByRole("link", { name: /^node-/ }).innerText();
    await follow(page, host);
    await act(page, "Drain", "1");
    await see(page, "The agent is drained");
    await follow(page, "Tasks");
    await page.getByRole("searchbox").fill(host === "node-a" ? "node-b" : "node-a");
    await see(page, "1–1 of 1");
    await page.getByRole("row", { name: /running/ }).waitFor();
  });

  await step("actions appear in the audit trail", async () => {
    await page.keyboard.press("Escape");
    await page.keyboard.press("j");
    await page.keyboard.press("Enter");
    await act(page, "Kill");
    await page.locator(".title").getByText("killed").waitFor();
    await follow(page, "web");
    await act(page, "Scale", "2");
    await see(page, "2 running");
    await follow(page, "Overview");
    const leader = await leaderOn(page);
    await act(page, "Transfer leadership");
    await eventually(async () => assert.notEqual(await leaderOn(page), leader));
    const trail = await cluster.run("audit --who ann");
    for (const action of [/submitted/, /drain/, /kill/, /scaled/, /transfer/])
      assert.match(trail, action);
  });

  const status = async (/** @type {string} */ name) =>
    JSON.parse(await cluster.run(`job status ${name} -o json`));
  /** Replaces the definition in the editor, and submits it. @param {object} job */
  const submit = async (job) => {
    const defaults = { user: USER, cpus: 0.1, mem: 32 };
    await page.getByLabel("Definition").fill(JSON.stringify({ ...defaults, ...job }));
    await act(page, "Review and submit");
    await page.locator(".title .badge").waitFor();
  };
  /** @param {object} job */
  const submitNew = async (job) => {
    await follow(page, "Jobs");
    await follow(page, "Submit job");
    await follow(page, "JSON");
    await submit(job);
  };

  await step("a service is edited, promoted, rolled back, restarted and cancelled", async () => {
    const service = { min_healthy_time: "0s", canaries: 1 };
    await submitNew({ name: "api", command: "sleep 901", service: { min_healthy_time: "0s" } });
    await cluster.run("job wait api");
    await follow(page, "Edit");
    await submit({ name: "api", command: "sleep 902", service });
    await cluster.run("job wait api");
    await act(page, "Promote");
    await see(page, "api was promoted");
    await cluster.run("job wait api");
    assert.equal((await status("api")).spec.command, "sleep 902");
    await act(page, "Roll back");
    await see(page, "api is being rolled back");
    await cluster.run("job wait api");
    const restored = await status("api");
    assert.equal(restored.spec.command, "sleep 901");
    await act(page, "Restart");
    await eventually(async () => assert((await status("api")).version > restored.version));
    await act(page, "Cancel job");
    await page.locator(".title").getByText("cancelled").waitFor();
  });

  await step("a schedule is paused, resumed and run", async () => {
    await submitNew({ name: "yearly", command: "true", schedule: "@yearly" });
    await act(page, "Pause");
    await page.locator(".title").getByText("paused").waitFor();
    await act(page, "Resume");
    await see(page, "Next runs");
    await act(page, "Run now");
    await see(page, "yearly was started");
    await follow(page, "Show its runs");
    await page.getByRole("row", { name: /succeeded/ }).waitFor();
  });

  await step("an agent is reactivated, and a framework is torn down", async () => {
    await follow(page, "Agents");
    await page
      .getByRole("row", { name: /drained/ })
      .getByRole("link")
      .first()
      .click();
    await act(page, "Reactivate");
    await act(page, "Deactivate");
    await page.locator(".title").getByText("deactivated").waitFor();
    cluster.spawn("doomed", `run --name doomed --user ${USER} --cpus 0.1 --command sleep\t900`);
    await follow(page, "Frameworks");
    await follow(page, "doomed");
    await act(page, "Tear down");
    await eventually(async () => assert.match(await cluster.run("audit --who ann"), /torn down/));
    await follow(page, "Overview");
  });

  let relayed = page;
  await step("the link of caprock ui logs in one browser", async () => {
    const { stdout } = cluster.spawn("ui", "ui --no-open");
    assert(stdout);
    const link = String(await once(stdout, "data")).trim();
    relayed = await open(browser, link, problems);
    await see(relayed, "tolerates 1 failure");
    await relayed.getByRole("banner").getByText("operator").waitFor();
    assert.doesNotMatch(relayed.url(), /code/);
    const second = await open(browser, link, problems);
    await see(second, "This link has already been used");
    await second.close();
    assert.equal((await fetch(new URL("/state", link))).status, 401);
  });

  let survivors = [1, 2, 3];
  await step("both kinds of session survive the leader, and the election appears", async () => {
    const leader = await leaderOn(page);
    survivors = survivors.filter((id) => id !== leader);
    if (leader !== 1) {
      await page.goto(`https://${cluster.masters[leader - 1]}/`);
      await logIn(page, "ann");
      await see(page, "tolerates 1 failure");
    }
    const term = Number(
      await page
        .getByRole("row", { name: /leader/ })
        .getByRole("cell")
        .nth(2)
        .innerText(),
    );
    await cluster.kill(`master-${leader}`);
    await see(page, `${cluster.masters[leader - 1]} is not responding`);
    await page.locator("main.stale").waitFor();
    await page.getByRole("button", { name: cluster.masters[survivors[0] - 1] }).click();
    for (const each of [page, relayed]) {
      await see(each, "tolerates no failure");
      const newest = each.getByRole("region", { name: "Elections" }).getByRole("listitem").first();
      await eventually(async () =>
        assert(Number((await newest.innerText()).match(/term (\d+)/)?.[1]) > term),
      );
    }
    assert.doesNotMatch(page.url(), /session/);
  });

  await step("a lost quorum is announced", async () => {
    await cluster.kill(`master-${survivors[1]}`);
    for (const each of [page, relayed]) {
      await see(each, "The quorum is lost.");
      await each.locator("main.stale").waitFor();
    }
    await page.reload();
    await see(page, "reaches 1 of 3 voters");
  });
});
