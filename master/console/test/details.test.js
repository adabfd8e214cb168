// Several windows, drafts, selections, services and narrow screens. The steps build on each other.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessibilityProblems, launch, open } from "./browser.js";
import { Cluster, eventually, USER } from "./cluster.js";
import { act, follow, logIn, openTaskLog, see, steps } from "./steps.js";

/** @typedef {import("playwright-core").Page} Page */

const SERVICE = `name: web
user: ${USER}
command: |
  seq -f 'old line %g' 50
  while [ ! -e flood ]; do echo new line $((n += 1)); sleep 0.3; done
  for n in $(seq 12); do seq -f 'a line that displaces the old ones %g' 3000; sleep 0.5; done
  echo the end; exec sleep 906
cpus: 0.1
mem: 32
named_ports: {web: auto, "80": auto, admin: auto}
env: {PEERS: {template: plain text}}
files: {peers.txt: {template: "first\\nsecond\\n"}}
service:
  min_healthy_time: 0s
  routes: [{host: shop.example.com, path: /api, port: admin}]
`;

/** Selects a text in the log. @param {Page} page @param {string} text */
const select = (page, text) =>
  page.getByRole("log").evaluate((log, wanted) => {
    const walker = document.createTreeWalker(log, NodeFilter.SHOW_TEXT);
    for (let node = walker.nextNode(); node; node = walker.nextNode()) {
      const at = node.nodeValue?.indexOf(wanted) ?? -1;
      if (at >= 0) return getSelection()?.setBaseAndExtent(node, at, node, at + wanted.length);
    }
  }, text);

/** @param {Page} page */
const selected = (page) => page.evaluate(() => getSelection()?.toString());

test("details of daily work", async (context) => {
  const cluster = new Cluster();
  context.after(() => cluster.stop());
  const launched = launch();
  context.after(async () => (await launched).close());
  const [browser] = await Promise.all([launched, cluster.start()]);
  /** @type {string[]} */
  const problems = [];
  const windows = await browser.newContext({ ignoreHTTPSErrors: true });
  const page = await open(windows, `https://${cluster.masters[0]}/#/submit?tab=file`, problems);
  const step = steps(context, page, problems);
  const editor = page.getByLabel("Definition");
  const switchTo = async (/** @type {string} */ name) => {
    await page.getByRole("button", { name: "Log out" }).click();
    await logIn(page, name);
  };

  await step("a draft survives tabs, reloads and logins, and belongs to its user", async () => {
    await logIn(page, "ann");
    await editor.fill(SERVICE);
    await follow(page, "Form");
    await page.getByLabel("Command").fill("date");
    await follow(page, "File");
    assert.equal(await editor.inputValue(), SERVICE);
    await page.reload();
    await switchTo("bob");
    assert.doesNotMatch(await editor.inputValue(), /old line/);
    await switchTo("ann");
    assert.equal(await editor.inputValue(), SERVICE);
    await follow(page, "Form");
    assert.equal(await page.getByLabel("Command").inputValue(), "date");
    await page.getByRole("button", { name: "Discard changes" }).click();
    assert.equal(await page.getByLabel("Command").inputValue(), "");
    await follow(page, "File");
  });

  await step("a service shows its routes, and an edit keeps its ports and templates", async () => {
    await act(page, "Review and submit");
    await page.getByRole("row", { name: "shop.example.com/api admin http" }).waitFor();
    await page.getByRole("row", { name: /running ready/ }).waitFor();
    await follow(page, "Edit");
    assert.match(await editor.inputValue(), /web: auto\n {2}"80": auto\n {2}admin: auto/);
    assert.match(await editor.inputValue(), /template: plain text/);
    await act(page, "Review and submit", "", "is unchanged");
    await page.locator(".title .badge").waitFor();
  });

  await step("new output keeps the selection in a log", async () => {
    await openTaskLog(page);
    await see(page, "new line 1");
    await select(page, "old line 20");
    const count = (await page.getByRole("log").innerText()).split("new line").length;
    await see(page, `new line ${count + 3}`);
    assert.equal(await selected(page), "old line 20");
    await cluster.run("exec web touch flood");
    await see(page, "The log is paused while text is selected.");
    assert.equal(await selected(page), "old line 20");
    await page.evaluate(() => getSelection()?.removeAllRanges());
    await see(page, "the end");
  });

  await step("six terminals leave room for keys and pages", async () => {
    await follow(page, "Terminal");
    const others = [];
    for (let count = 1; count <= 7; count++) {
      const each = count === 1 ? page : await open(windows, page.url(), problems);
      if (each !== page) others.push(each);
      await each.getByRole("button", { name: "Connect" }).click();
      await each.locator(".xterm.focus").waitFor();
      await each.keyboard.type(`echo $((${count} * 111))\n`);
      await see(each, count < 7 ? String(count * 111) : "A browser allows six terminals");
    }
    await page.keyboard.type("echo still $((6 * 7))\n");
    await see(page, "still 42");
    for (const each of others) await each.close();
  });

  await step("an instance that is not ready gives its reason", async () => {
    const health = "{command: 'false', restart: false, interval: 1s, grace: 0s}";
    cluster.write("sick.yaml", `{name: sick, command: sleep 907, service: {health: ${health}}}`);
    await cluster.run("job submit sick.yaml");
    await follow(page, "Jobs");
    await follow(page, "sick");
    await page.getByRole("row", { name: /not ready .*check fails/ }).waitFor();
    await page.locator(".title").getByText("degraded").waitFor();
    problems.push(...(await accessibilityProblems(page)));
  });

  await step("the focus stays on its job while the list gains a row", async () => {
    await follow(page, "Jobs");
    await page.getByRole("link", { name: "sick", exact: true }).focus();
    await cluster.run("job submit --name newer --command true");
    await see(page, "newer");
    assert.equal(await page.evaluate(() => document.activeElement?.textContent), "sick");
  });

  await step("a job and its task say who killed the task", async () => {
    const { runs } = JSON.parse(await cluster.run("job status sick -o json"));
    await cluster.run(`task kill ${runs[0].id} --yes`);
    await follow(page, "sick");
    await see(page, "sick[0]: killed by operator");
    await follow(page, "Timeline");
    await page.getByRole("row", { name: /node-. .*killed by operator/ }).waitFor();
    problems.push(...(await accessibilityProblems(page)));
    await page
      .getByRole("row", { name: runs[0].id })
      .getByRole("link", { name: "sick[0]" })
      .click();
    await page.locator(".notice").getByText("killed by operator").waitFor();
  });

  await step("a secret is set, and its value is not shown", async () => {
    await follow(page, "Secrets");
    await page.getByRole("button", { name: "Set secret" }).click();
    await page.getByLabel("Name", { exact: true }).fill("key");
    await page.getByLabel("Value").fill('"größe"\nsesame');
    await page.getByRole("button", { name: "Set", exact: true }).click();
    await page.getByRole("row", { name: /key no job/ }).waitFor();
    assert.doesNotMatch(await page.content(), /sesame/);
    const command = `test "$KEY" = "$(printf '"größe"\\nsesame')"`;
    cluster.write("use.json", JSON.stringify({ name: "use", command, secrets: { KEY: "key" } }));
    await cluster.run("job submit use.json --wait");
  });

  await step("a role's explanation has no empty list of examples", async () => {
    await cluster.run("quota set starved --limits cpus:0.01");
    cluster.spawn("starved", `run --name starved --role starved --user ${USER} --command true`);
    await follow(page, "Roles");
    await follow(page, "starved");
    await see(page, /\(\d agents?[,)]/);
    assert.doesNotMatch(await page.locator("main").innerText(), /such as \)/);
  });

  await step("the overview shows the problems of caprock status", async () => {
    await cluster.kill("master-3");
    await follow(page, "Overview");
    const card = page.getByRole("region", { name: "Needs attention" });
    await card.getByText(/Member 3 .* is down/).waitFor();
    await eventually(async () => {
      const printed = await cluster.run("status -o json").catch((error) => error.stdout);
      /** @type {{status: string, checks: {problems: {kind: string}[]}[]}} */
      const { status, checks } = JSON.parse(printed);
      assert.equal(await card.locator(".badge").innerText(), status);
      const kinds = checks.flatMap((it) => it.problems).map(({ kind }) => kind);
      assert.ok(kinds.includes("no_failure_tolerance"));
      assert.equal(await card.locator("li").count(), kinds.length - 1);
      assert.equal(await card.getByText(/one more/).count(), 1);
    });
    const quorum = page.getByRole("region", { name: "Quorum" });
    const lost = quorum.getByRole("row", { name: /unreachable/ });
    assert.doesNotMatch(await lost.innerText(), /entr(y|ies)/);
    problems.push(...(await accessibilityProblems(page)));
  });

  await step("a phone shows all sections, and the messages of events", async () => {
    await page.setViewportSize({ width: 390, height: 800 });
    const menu = page.getByRole("button", { name: "Menu" });
    await menu.click();
    await follow(page, "Events");
    await page.locator("td.wrap").first().waitFor();
    const top = await page
      .locator("main")
      .evaluate((it) => it.getBoundingClientRect().top + scrollY);
    assert.ok(top <= 800 / 6, `the header takes ${top} pixels`);
    await menu.click();
    await page.getByRole("navigation", { name: "Main" }).waitFor();
    const overflowing = await page
      .locator(".sidebar nav a, td")
      .evaluateAll((all) => all.filter((it) => it.getBoundingClientRect().right > 390).length);
    assert.equal(overflowing, 0);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390);
  });
});
