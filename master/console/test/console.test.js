// Clicks through the console of a real cluster. The steps build on each other.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { accessibilityProblems, launch, open } from "./browser.js";
import { Cluster, eventually, USER } from "./cluster.js";
import { act, follow, logIn, openTaskLog, see, steps } from "./steps.js";

/** @typedef {import("playwright-core").Page} Page */

const MARKUP = "<img src=x onerror=alert(1)> größe";

/** Opens a terminal on the page of a task, and runs a command in it. @param {Page} page */
async function useTerminal(page) {
  await follow(page, "Terminal");
  await page.getByRole("button", { name: "Connect" }).click();
  await page.locator(".xterm.focus").waitFor();
  await page.keyboard.type("echo größe $((6 * 7)) $(ls page.*); exit 3\n");
  await see(page, "größe 42 page.html");
  await see(page, "The command exited with status 3.");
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
  const step = steps(context, page, problems);

  await step("only the right password logs in", async () => {
    await logIn(page, "ann", "secret-of-bob");
    await see(page, "Wrong user name or password");
    await logIn(page, "ann");
    await see(page, "tolerates 1 failure");
    await see(page, "2 active");
    await page.getByRole("banner").getByText("shop-test").waitFor();
    assert.match(await page.title(), /shop-test/);
    assert.equal(await page.getByLabel("Selected team").count(), 0);
    assert.equal(await page.getByRole("link", { name: "Teams" }).count(), 0);
  });

  await step("a service is submitted, and its log is followed as text", async () => {
    await page.keyboard.type("gj");
    await follow(page, "Submit job");
    await page.getByLabel("Name", { exact: true }).fill("web");
    await page.getByRole("button", { name: "Review and submit" }).click();
    await page.locator("form").getByRole("alert").waitFor();
    assert.equal(await page.getByLabel("Run as user").inputValue(), "nobody");
    await page.getByLabel("Run as user").fill(USER);
    await page.getByLabel("Kind").selectOption("service");
    const loop = "for n in $(seq 9000); do echo tick $n; sleep 0.2; done";
    await page.getByLabel("Command").fill(`echo "$GREETING" | tee page.html; ${loop}`);
    await page.getByLabel("Environment").fill(`GREETING=${MARKUP}`);
    await act(page, "Review and submit");
    await openTaskLog(page);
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

  await step("a terminal runs in the task, and ends with its tab", async () => {
    await useTerminal(page);
    await page.getByRole("button", { name: "Connect" }).click();
    await page.locator(".xterm.focus").waitFor();
    await page.keyboard.type("echo pid=$$.\n");
    const pid = Number((await page.getByText(/pid=\d+\./).innerText()).match(/pid=(\d+)/)?.[1]);
    process.kill(pid, 0);
    await follow(page, "Summary");
    await eventually(async () => assert.throws(() => process.kill(pid, 0)));
  });

  await step("a viewer is offered no action, and cannot open a terminal", async () => {
    const other = await open(browser, page.url(), problems);
    await logIn(other, "vic");
    const hasNoAction = async (/** @type {string} */ text) => {
      await see(other, text);
      await see(other, "Live");
      assert.deepEqual(await other.locator("main button, main a.button").allInnerTexts(), []);
    };
    await hasNoAction("State history");
    assert.equal(await other.getByRole("link", { name: /Terminal|Master logs/ }).count(), 0);
    for (const [name, text] of [
      ["jobs", "Principal|Registered"],
      ["Overview", "tolerates"],
      ["Jobs", "running"],
      ["web", "Instances"],
    ]) {
      await follow(other, name);
      await other.locator("main").getByText(new RegExp(text)).first().waitFor();
      await hasNoAction("Live");
    }
    await other.getByRole("link", { name: /^node-/ }).click();
    await hasNoAction("Allocation");
    const status = await other.evaluate(async () => {
      const session = Object.keys(localStorage).find((key) => key.endsWith("session")) ?? "";
      const headers = {
        Authorization: `Bearer ${localStorage[session]}`,
        "Content-Type": "application/json",
      };
      const launch = { container_id: { value: "a", parent: { value: "b" } } };
      const body = JSON.stringify({
        type: "LAUNCH_NESTED_CONTAINER_SESSION",
        launch_nested_container_session: launch,
      });
      return (await fetch(`${location.hash.slice(1)}/api/v1`, { method: "POST", headers, body }))
        .status;
    });
    assert.equal(status, 403);
    await other.close();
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
    await see(other, "Allocation");
    assert.equal(await other.getByRole("button", { name: "Drain" }).count(), 0);
    await follow(other, "Jobs");
    await follow(other, "Submit job");
    assert.equal(await other.getByLabel("Run as user").inputValue(), "nobody-else");
    await other.getByRole("button", { name: "Log out" }).click();
    await logIn(other, "ann");
    await see(other, "Log out");
    await follow(other, "Tasks");
    await other.getByRole("link", { name: "web[0]" }).click();
    await useTerminal(other);
    await other.close();
  });

  await step("draining its agent moves the service", async () => {
    const host = await page.getByRole("link", { name: /^node-/ }).innerText();
    await follow(page, host);
    await act(page, "Drain", "1", "Service web moves 1 instance to other agents.");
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
  const openEditor = async () => {
    await follow(page, "Jobs");
    await follow(page, "Submit job");
    await follow(page, "File");
  };
  /** @param {object} job */
  const submitNew = async (job) => {
    await openEditor();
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

  await step("a queued job is held and released", async () => {
    await submitNew({ name: "huge", command: "true", cpus: 999 });
    await act(page, "Hold");
    await see(page, "on hold until");
    await act(page, "Release");
    await see(page, "huge was released");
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
    await page.getByRole("row", { name: /succeeded/ }).waitFor();
    await follow(page, "Jobs");
    await see(page, "last succeeded");
    const rows = page.getByRole("row", { name: /yearly/ });
    assert.equal(await rows.count(), 1);
    await follow(page, "List scheduled runs");
    await rows.nth(1).waitFor();
  });

  await step(
    "a YAML file is read as by the CLI, and its secret and volume are listed",
    async () => {
      cluster.write("password", "open-sesame");
      await cluster.run("secret set db-password --file password");
      const text = `name: db
user: ${USER}
command: |
  printf '\\033[32mready\\033[m\\n'
  exec sleep 903
env: {VERSION: 1.10, DEBUG: no, EMPTY: }
secrets: {PASSWORD: db-password}
volumes: [{name: data, path: data, size: 10MB}]
service: {min_healthy_time: 0s}
`;
      await openEditor();
      await page.getByLabel("Definition").fill(`${text}replicas: 2`);
      await page.getByRole("button", { name: "Review and submit" }).click();
      await see(page, "Job file:10: there is no field 'replicas': did you mean 'count'?");
      const file = {
        name: "db.yaml",
        mimeType: "text/yaml",
        buffer: Buffer.from(`\ufeff${text}`, "utf16le"),
      };
      await page
        .getByLabel("Open a file")
        .setInputFiles({ ...file, buffer: Buffer.from("größe", "latin1") });
      await see(page, "db.yaml is not UTF-8");
      await page.getByLabel("Open a file").setInputFiles(file);
      await eventually(async () =>
        assert.equal(await page.getByLabel("Definition").inputValue(), text),
      );
      await act(page, "Review and submit");
      await openTaskLog(page);
      const colour = await page
        .getByRole("log")
        .getByText("ready", { exact: true })
        .evaluate((it) => it.style.color);
      assert.match(colour, /^rgb/);
      assert.deepEqual((await status("db")).spec.env, { VERSION: "1.10", DEBUG: "no", EMPTY: "" });
      await follow(page, "Secrets");
      await page.getByRole("row", { name: /db-password in use/ }).waitFor();
      assert.doesNotMatch(await page.content(), /open-sesame/);
      await follow(page, "db");
      await follow(page, "Edit");
      await act(page, "Review and submit", "", "is unchanged");
      await page.locator(".title .badge").waitFor();
      await follow(page, "Volumes");
      await page
        .getByRole("row", { name: /jobs.db.0.data in use/ })
        .getByRole("link")
        .first()
        .click();
      await page.getByRole("button", { name: "Drain" }).click();
      await see(page, "Service db stops 1 instance until you reactivate the agent");
      problems.push(...(await accessibilityProblems(page)));
      await page.keyboard.press("Escape");
    },
  );

  await step("the log link of a failed job opens its error", async () => {
    await submitNew({ name: "broken", command: "echo no such table >&2; exit 1" });
    await page.locator(".title").getByText("failed").waitFor();
    await page.getByRole("group", { name: "Last output" }).getByText("no such table").waitFor();
    await openTaskLog(page);
    await page.getByRole("log").getByText("no such table").waitFor();
  });

  await step("the log of every master is shown", async () => {
    await follow(page, "Master logs");
    for (const [index, address] of cluster.masters.entries()) {
      await page.getByRole("link", { name: `Member ${index + 1}` }).click();
      const log = page.getByRole("log", { name: `Log of member ${index + 1}` });
      await log.getByText(new RegExp(`master started.*${address}`)).waitFor();
    }
  });

  await step("pages are accessible, and long names hide no column", async () => {
    const name = `org.example.${"NightlyCustomerAggregation-".repeat(5)}3`;
    await cluster.run(`run --name ${name} --user ${USER} --command true`);
    for (const section of [
      "Overview",
      "Jobs",
      "Tasks",
      "Agents",
      "Frameworks",
      "Volumes",
      "Secrets",
      "Events",
    ]) {
      await follow(page, section);
      await page.locator("main tbody tr").first().waitFor();
      const excess = await page
        .locator("main .scroll")
        .first()
        .evaluate((it) => it.scrollWidth - it.clientWidth);
      assert.equal(excess, 0, section);
      problems.push(...(await accessibilityProblems(page)));
    }
    await follow(page, "Jobs");
    await follow(page, "Submit job");
    await page.getByLabel("Run as user").waitFor();
    problems.push(...(await accessibilityProblems(page)));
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
    await follow(page, "jobs");
    await page.getByRole("button", { name: "Tear down" }).click();
    await see(page, "subscribes again and restarts the tasks");
    await page.keyboard.press("Escape");
    await follow(page, "Frameworks");
    await follow(page, "doomed");
    await act(page, "Tear down", "", "removed permanently");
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
    await follow(relayed, "Jobs");
    await follow(relayed, "web");
    await openTaskLog(relayed);
    await useTerminal(relayed);
    await follow(relayed, "Overview");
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
