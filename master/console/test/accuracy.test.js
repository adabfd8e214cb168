// A change applies to what the user saw, what is shown is complete or says that it is not, and an
// explanation names the cause. In the team `shop`, `sam` is the administrator and `bea` a viewer.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { accessibilityProblems, launch, open } from "./browser.js";
import { Cluster, eventually, USER } from "./cluster.js";
import { act, follow, logIn, see, steps } from "./steps.js";

const SMALL = { cpus: 0.1, mem: 32 };
const QUICK = { min_healthy_time: "0s", stop_delay: "0s" };
const WEB = { name: "web", command: "sleep 910", service: QUICK };

test("the console does not mislead", async (context) => {
  const cluster = new Cluster();
  context.after(() => cluster.stop());
  const launched = launch();
  context.after(async () => (await launched).close());
  const agents = "--container-log-max-size 1MB --container-log-max-files 3";
  const [browser] = await Promise.all([launched, cluster.start({ agents })]);
  await eventually(() => cluster.run(`team create shop --users ${USER}`));
  await cluster.run("team add shop sam --as admin");
  await cluster.run("team add shop bea --as viewer");
  /** Submits jobs in the default team. @param {...object} jobs */
  const submit = (...jobs) => {
    cluster.write("jobs.json", JSON.stringify(jobs.map((job) => ({ ...SMALL, ...job }))));
    return cluster.run("job submit jobs.json");
  };
  const json = async (/** @type {string} */ words) =>
    JSON.parse(await cluster.run(`${words} -o json`));
  const status = (/** @type {string} */ name) => json(`job status ${name}`);
  const server = `require("http").createServer((_, it) => it.end()).listen(process.env.PORT1)`;
  // These run while the first steps use the browser.
  await submit(
    WEB,
    { name: "noisy", command: "echo WARNING; seq 30000", count: 5 },
    { name: "rotated", command: "seq 350000" },
    { name: "overflowing", command: "seq 900000" },
    {
      name: "doomed",
      command: "sleep $CAPROCK_JOB_INDEX; pwd | grep -o 'doomed[.0-9]*'; false",
      count: 3,
    },
    { name: "flaky", command: "sleep 911", service: QUICK },
    {
      name: "ports",
      command: `exec ${process.execPath} -e '${server}'`,
      mem: 256,
      named_ports: { admin: "auto", web: "auto" },
      service: { ...QUICK, health: { http: "/", port: "web", interval: "1s" } },
    },
  );

  /** @type {string[]} */
  const problems = [];
  const tabs = await browser.newContext({ ignoreHTTPSErrors: true });
  const root = `https://${cluster.masters[0]}/`;
  const page = await open(tabs, root, problems);
  const step = steps(context, page, problems);
  const dialog = page.getByRole("dialog");
  const go = (/** @type {string} */ route) => page.goto(`${root}#/${route}`);
  /** The CLI has another login, so the browser needs the job's ID. @param {string} name */
  const goToBatchJob = async (name, query = "") => go(`jobs/${(await status(name)).id}${query}`);
  const press = (/** @type {string} */ name) =>
    page.getByRole("button", { name, exact: true }).first().click();
  const confirm = () => dialog.getByRole("button").last().click();
  const close = () => dialog.getByRole("button", { name: "Close" }).click();
  await logIn(page, "ann");
  await see(page, "Log out");

  await step("a submission after another change shows a new plan", async () => {
    await cluster.run("job wait web flaky");
    await submit({ name: "flaky", command: "exit 1", service: {} });
    await go(`submit?from=${(await status("web")).id}`);
    const editor = page.getByLabel("Definition");
    await editor.fill((await editor.inputValue()).replace("910", "912"));
    await press("Review and submit");
    await dialog.getByText("is updated").waitFor();
    await submit({ ...WEB, env: { FIX: "urgent" } });
    await confirm();
    await dialog.getByText("This is the new plan.").waitFor();
    await dialog.getByText("env.FIX").waitFor();
    assert.deepEqual((await status("web")).spec.env, { FIX: "urgent" });
    await close();
    await page.reload();
    await act(page, "Review and submit", "", "changed after you began to edit it");
    await page.locator(".title .badge").waitFor();
    assert.equal((await status("web")).spec.command, "sleep 912");
  });

  await step(
    "a plan says that a job with another name does not replace the edited one",
    async () => {
      const editor = page.getByLabel("Definition");
      await follow(page, "Edit");
      await editor.fill((await editor.inputValue()).replace("name: web", "name: site"));
      await press("Review and submit");
      await dialog.getByText("does not change or replace web").waitFor();
      await close();
      await press("Discard changes");
      const { id } = await status("noisy");
      await go(`submit?from=${id}`);
      await page.getByRole("heading", { name: `Submit job #${id} again` }).waitFor();
      await go("jobs/web");
    },
  );

  await step("a rollback shows what it changes, and applies only to that state", async () => {
    await cluster.run("job wait web");
    await submit({ ...WEB, command: "sleep 913", count: 2 });
    await cluster.run("job wait web");
    await follow(page, "Versions");
    const difference = page.getByRole("region", { name: "Difference" });
    await difference.getByText("+sleep 913").waitFor();
    assert.deepEqual(await difference.locator("dt").allInnerTexts(), ["command"]);
    await page.getByRole("button", { name: "Restore" }).last().click();
    await dialog.getByText("The number of instances stays at 2.").waitFor();
    await dialog.getByText("+sleep 910").waitFor();
    await cluster.run("job scale web 1");
    await confirm();
    await dialog.getByText("another change was made in the meantime").waitFor();
    assert.equal((await status("web")).spec.command, "sleep 913");
    await close();
  });

  await step("after an automatic rollback, the good version has not failed", async () => {
    await go("jobs/flaky");
    const card = page.getByRole("region", { name: "Version 1", exact: true });
    await card.getByText("Version 2 was rolled back").waitFor();
    assert.doesNotMatch(await card.innerText(), /failed/);
    await see(page, "flaky[0] of version 2: ");
    await press("Roll back");
    await dialog.getByText("already back on version 1").waitFor();
    assert.match(await dialog.innerText(), /Versions tab/);
    assert.doesNotMatch(await dialog.innerText(), /--to|caprock/);
    await close();
  });

  await step("the form names its fields and the kind, and a retry makes one job", async () => {
    await go("submit?team=default");
    await page.getByLabel("Name", { exact: true }).fill("hello");
    await page.getByLabel("Run as user").fill(USER);
    await press("Review and submit");
    await see(page, "Enter a command or a container image.");
    await page.getByLabel("Command").fill("echo hello");
    await page.getByLabel("Memory per task").fill("0.0625Gi");
    for (const [label, value, message] of [
      ["Environment", "DEBUG", "Environment: 'DEBUG' has no value: write DEBUG=value"],
      ["Environment", "export A='{{ secret.db }}'", /^Environment: 'A': the secret 'db' is filled/],
      ["Schedule", "daily", /^Schedule: invalid cron expression 'daily'/],
    ]) {
      await page.getByLabel(label).last().fill(String(value));
      await press("Review and submit");
      await page.getByText(message, { exact: true }).waitFor();
      await page.getByLabel(label).last().fill("");
    }
    /** @type {number[]} */
    const lost = [];
    await page.route(/\/jobs\?team=/, async (route) => {
      if (lost.length === 2) return await route.fallback();
      lost.push((await route.fetch()).status());
      await route.abort();
    });
    await act(page, "Review and submit", "", "hello is created as a batch job");
    await dialog.getByText("The change may have been applied.").waitFor();
    await confirm();
    await eventually(async () => assert.deepEqual(lost, [200, 200]));
    await close();
    await act(page, "Review and submit");
    await page.locator(".title").getByText("succeeded").waitFor();
    await page.unroute(/\/jobs\?team=/);
    /** @type {{name: string}[]} */
    const jobs = await json("job list --all");
    assert.equal(jobs.filter(({ name }) => name === "hello").length, 1);
    await see(page, "64 MiB memory");
  });

  await step("adding a member changes no level, and a change adds no member", async () => {
    const levels = async () => JSON.stringify((await json("team show shop")).members);
    const before = await levels();
    await go("teams/shop");
    await act(page, "Add member", "sam");
    await dialog.getByText("sam is already a member").waitFor();
    await close();
    assert.match(await cluster.run("team add shop bea"), /already a member as viewer/);
    await cluster.run("team add shop vic");
    await page.getByRole("row", { name: /^vic/ }).getByRole("button", { name: "Change" }).click();
    await cluster.run("team remove shop vic");
    await confirm();
    await dialog.getByText("Nothing was changed").waitFor();
    await close();
    assert.equal(await levels(), before);
  });

  await step("a dialog warns before a team loses its only admin", async () => {
    for (const name of ["Change", "Remove"]) {
      await page.getByRole("row", { name: /^sam/ }).getByRole("button", { name }).click();
      await dialog.getByText("sam is the team's only admin").waitFor();
      await close();
    }
  });

  await step("an empty list of all teams does not claim to be complete", async () => {
    await go("volumes");
    await see(page, "No volumes that you may see");
  });

  await step("a retry of an unfinished job says that it includes later failures", async () => {
    await submit({ name: "half", command: "test $CAPROCK_JOB_INDEX = 1 && sleep 915", count: 2 });
    await goToBatchJob("half");
    await press("Retry");
    await dialog.getByText("1 failed task again, and any other that fails").waitFor();
    await close();
    await cluster.run("job cancel half");
  });

  await step("a terminal says that it could not load its files", async () => {
    const { framework_id, runs } = await status("ports");
    await page.route("**/xterm.css", (route) => route.abort());
    await go(`tasks/${framework_id}/${runs[0].id}?tab=terminal`);
    await press("Connect");
    await see(page, "The terminal could not load its files.");
  });

  await step("a secret of one line loses its line break, as in the CLI", async () => {
    await go("secrets");
    for (const [name, value] of Object.entries({ one: "a\n", two: "a\nb\n" })) {
      await press("Set secret");
      await dialog.getByLabel("Team").selectOption("shop");
      await dialog.getByLabel("Name", { exact: true }).fill(name);
      await dialog.getByLabel("Value").fill(value);
      await confirm();
      await page.getByRole("row", { name: new RegExp(`^${name}`) }).waitFor();
    }
    const command = `printf %s "$ONE,$TWO" | tr '\\n' /`;
    await submit({ name: "keys", team: "shop", command, secrets: { ONE: "one", TWO: "two" } });
    await cluster.run("job wait keys@shop");
    assert.equal((await cluster.run("job logs keys@shop")).trim(), "a,a/b/");
  });

  await step("output is shown with the attempt that has written it", async () => {
    await goToBatchJob("doomed");
    await page.locator(".title").getByText("failed").waitFor();
    const card = page.getByRole("region", { name: "Recent failures and stops" });
    await card.getByRole("group").waitFor();
    const [above, below] = (await card.innerText()).split(/doomed\.\d+\.(?=\d)/);
    assert.deepEqual(above.match(/doomed\[\d\]/g), [`doomed[${below[0]}]`]);
    await goToBatchJob("doomed", "?tab=logs&stream=stdout&index=0");
    await see(page, /doomed\.\d+\.0\.1/);
    await act(page, "Retry");
    await see(page, /doomed\.\d+\.0\.2/);
    assert.doesNotMatch(await page.getByRole("log").innerText(), /\.0\.1/);
  });

  /** @param {string} name @param {string} flags */
  const startFramework = (name, flags) =>
    cluster.spawn(name, `run --name ${name} --user ${USER} ${flags} --command sleep\t914`);
  /** @param {string} name */
  const explain = async (name) => {
    await go("frameworks");
    await follow(page, name);
    await follow(page, "Explain");
  };

  await step("an exhausted quota is named, and a parent role is explained", async () => {
    await cluster.run("quota set eng --limits cpus:0.3");
    startFramework("limited", "--role eng --count 5");
    await eventually(async () => {
      const { roles } = await json("framework explain limited");
      assert.equal(roles[0].refused[0].reason, "QUOTA_LIMIT");
      /** @type {{state: string}[]} */
      const tasks = await json("task list --framework limited");
      assert.equal(tasks.length, 3);
    });
    await explain("limited");
    await page.getByRole("cell", { name: /has reached the limits of its quota/ }).waitFor();
    assert.doesNotMatch(await page.locator("main").innerText(), /REVIVE/);
    await go("roles/eng");
    await see(page, /reached a limit of its quota/);
    startFramework("nested", "--role ops/dev --count 1");
    await eventually(() => cluster.run("framework explain nested"));
    await go("roles/ops");
    await see(page, /use only subroles/);
    await go("roles/ops%2Fdev");
    await see(page, "counts towards any quota of ops");
    await cluster.kill("nested", "SIGINT");
  });

  await step("a framework that holds all offers is named", async () => {
    await cluster.kill("limited", "SIGINT");
    const frozen = startFramework("frozen", "--cpus 99");
    await eventually(() => cluster.run("framework explain frozen"));
    frozen.kill("SIGSTOP");
    await eventually(async () => assert.equal((await json("offer list")).length, 2));
    startFramework("starved", "--cpus 0.1");
    await explain("starved");
    await page.getByRole("cell", { name: /unanswered offers to 'frozen'/ }).waitFor();
  });

  // The offers have to stay unanswered for a while, so the steps that start no task follow.
  await step("a filter searches more than the end of each log", async () => {
    await cluster.run("job wait noisy rotated overflowing");
    await goToBatchJob("noisy", "?tab=logs&stream=stdout&q=warning");
    const expected = [0, 1, 2, 3, 4].map((index) => `noisy[${index}] │ WARNING`);
    await eventually(async () =>
      assert.deepEqual((await page.getByRole("log").innerText()).split("\n").sort(), expected),
    );
    await goToBatchJob("overflowing", "?tab=logs&q=warning");
    await see(page, /Earlier output was not searched.*No line matches/s);
  });

  await step("a download has all rotated files, and says what the agent has deleted", async () => {
    const download = async (/** @type {string} */ name) => {
      const { framework_id, runs } = await status(name);
      await go(`tasks/${framework_id}/${runs[0].id}?tab=logs&stream=stdout`);
      await page.getByRole("heading", { name }).waitFor();
      const [file] = await Promise.all([page.waitForEvent("download"), press("Download")]);
      return readFileSync(await file.path(), "utf8").split("\n");
    };
    const lines = await download("rotated");
    assert.equal(lines.length, 350_001);
    assert(lines.slice(0, -1).every((line, index) => line === String(index + 1)));
    const rest = await download("overflowing");
    assert.match(rest[0], /^\[[\d.]+ MiB of output are missing here\]$/);
    assert.equal(rest.at(-2), "900000");
    await see(page, /The download lacks .* which the agent has deleted/);
  });

  await step("the address of a service has the port of its HTTP check", async () => {
    await go("jobs/ports");
    const { runs } = await status("ports");
    const address = await page.locator(".addresses a").getAttribute("href");
    assert.match(String(address), new RegExp(`:${runs[0].ports[1]}/$`));
  });

  await step("a viewer is told what is hidden, and whom to ask", async () => {
    const { id, framework_id, runs } = await status("keys@shop");
    const viewer = await open(browser, root, problems);
    await logIn(viewer, "bea");
    await see(viewer, "Log out");
    for (const [route, action] of [
      ["jobs", "submit jobs"],
      [`jobs/${id}`, "change this job"],
      [`tasks/${framework_id}/${runs[0].id}?tab=logs`, "read the logs"],
      ["teams/shop", "change the members"],
      ["secrets", "see or set its secrets"],
    ]) {
      await viewer.goto(`${root}#/${route}`);
      await see(viewer, new RegExp(`a viewer in the team shop.* may not ${action}.* ask sam or`));
    }
    await see(viewer, "No secrets in the team shop that you may see");
    problems.push(...(await accessibilityProblems(viewer)));
    await viewer.close();
  });

  await step("held work has the warning of the masters", async () => {
    // The tests of the CLI restore a real cluster, and find the warning in the same response.
    const item = { item: "job/1", kind: "job", name: "web", action: "run", alternative: "cancel" };
    const held = [{ ...item, detail: "it may have run" }];
    await page.route("**/restore", (route) =>
      route.fulfill({ json: { held, warning: "mind it" } }),
    );
    await go("restore");
    await see(page, "Mind it.");
  });

  await step("a logout removes dialogs and data from every tab, without a master", async () => {
    await go("secrets");
    await press("Set secret");
    await dialog.getByLabel("Value").fill("open-sesame");
    const other = await open(tabs, `${root}#/jobs`, problems);
    await see(other, "noisy");
    await tabs.setOffline(true);
    await other.getByRole("button", { name: "Log out" }).click();
    for (const tab of [other, page]) {
      await tab.getByLabel("Password").waitFor();
      assert.equal(await tab.locator("dialog, table").count(), 0);
    }
    await tabs.setOffline(false);
    await other.close();
    await logIn(page, "ann");
    await see(page, "Log out");
    assert.equal(await page.locator("dialog").count(), 0);
  });

  await step("the overview names the framework once its offers are old", async () => {
    await go("overview");
    const card = page.getByRole("region", { name: "Needs attention" });
    await card.getByText("hold offers while others get none: frozen").waitFor();
  });
});
