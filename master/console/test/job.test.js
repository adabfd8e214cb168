// The page of a job. In the team `shop`, `sam` submits and `bob` only views. `bea` is in `blog`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessibilityProblems, launch, open } from "./browser.js";
import { Cluster, eventually, USER } from "./cluster.js";
import { act, follow, logIn, read, see, steps } from "./steps.js";

/** @typedef {import("playwright-core").Page} Page */

const MARKUP = "<img src=x onerror=alert(1)>";
const SERVER = `
const { PORT0, GREETING, CAPROCK_JOB_INDEX: index } = process.env;
const server = require("node:http").createServer((_, reply) => reply.end("served by " + index));
server.listen(PORT0, () => {
  console.log(GREETING, "from", index);
  console.error("warning from", index);
});
setInterval(() => require("node:fs").existsSync("talk") && console.log("later from", index), 200);
`;
const WEB = {
  name: "web",
  command: `exec ${process.execPath} server.js`,
  files: { "server.js": SERVER },
  count: 2,
  cpus: 0.5,
  mem: 256,
  ports: 1,
  // Both agents offer the same ports of this machine.
  constraints: ["hostname == node-a"],
  env: { GREETING: MARKUP },
  stop_grace: "90s",
  service: {
    min_healthy_time: "0s",
    stop_delay: "0s",
    health: { http: "/", interval: "1s" },
    routes: ["shop.example.com/api", "shop.example.org"],
  },
};

/** @param {Page} page @param {string} name */
const region = (page, name) => page.getByRole("region", { name, exact: true });

/**
 * Waits until the log consists of these lines, in any order.
 * @param {Page} page
 * @param {string[]} expected
 */
const seeLog = (page, expected) =>
  eventually(async () => {
    const lines = (await page.getByRole("log").innerText()).trim().split("\n");
    assert.deepEqual(lines.sort(), expected.toSorted());
  });

test("the page of a job", async (context) => {
  const cluster = new Cluster();
  context.after(() => cluster.stop());
  const launched = launch();
  context.after(async () => (await launched).close());
  const [browser] = await Promise.all([launched, cluster.start()]);
  for (const team of ["shop", "blog"]) {
    await eventually(() => cluster.run(`team create ${team} --users ${USER}`));
  }
  await cluster.run("team add shop sam");
  await cluster.run("team add blog bea");
  /** @param {object} job */
  const submit = (job) => {
    cluster.write("job.json", JSON.stringify({ team: "shop", ...job }));
    return cluster.run("job submit job.json");
  };
  const status = async (/** @type {string} */ name) =>
    JSON.parse(await cluster.run(`job status ${name}@shop -o json`));
  const service = { ...WEB.service, routes: ["shop.example.com/api"] };
  const old = { ...WEB, service, env: { GREETING: "hello", PASSWORD: "sesame" }, stop_grace: "6h" };
  for (const version of [old, WEB]) {
    await submit(version);
    await cluster.run("job wait web@shop");
  }
  const web = await status("web");
  /** @type {string[]} */
  const problems = [];
  const urlOf = (/** @type {string} */ path) => `https://${cluster.gateway}/#/jobs/${path}`;
  const openAs = async (/** @type {string} */ name) => {
    const page = await open(browser, urlOf(web.id), problems);
    await logIn(page, name);
    await see(page, "Log out");
    return page;
  };
  const page = await openAs("sam");
  const step = steps(context, page, problems);

  await step("the charts show each task against its request", async () => {
    const card = region(page, "Actual use");
    await card.getByText(/up to [\d.]+ MiB \([\d.]+%\) of 256 MiB requested/).waitFor();
    await card.getByText(/up to [\d.]+ \([\d.]+%\) of 0.5 requested/).waitFor();
    await eventually(async () => assert.equal(await card.locator("polyline").count(), 4));
    assert.match(await card.locator(".legend").innerText(), /web\[0\]\s+web\[1\]/);
    problems.push(...(await accessibilityProblems(page)));
  });

  await step("links lead to the routes and to each instance", async () => {
    const route = page.locator(".facts").getByRole("link", { name: "shop.example.com/api" });
    assert.equal(await route.getAttribute("href"), "http://shop.example.com/api");
    const port = page.getByRole("row", { name: /^web\[1\]/ }).locator("a.external");
    const [opened] = await Promise.all([page.context().waitForEvent("page"), port.click()]);
    await see(opened, "served by 1");
    assert.equal(await opened.evaluate(() => window.opener), null);
    await opened.close();
  });

  await step("a search finds a task by the name that is shown", async () => {
    for (const list of [urlOf(web.id), `https://${cluster.gateway}/#/tasks?state=running`]) {
      await page.goto(list);
      await see(page, "1–2 of 2");
      await page.getByLabel("Search tasks").fill("web[1]");
      await see(page, "1–1 of 1");
      await page.getByRole("row", { name: `web[1] ${web.runs[1].id}` }).waitFor();
    }
    await follow(page, "web[1]");
    await page.getByRole("heading", { name: "web[1]" }).waitFor();
    await page.locator(".facts").getByText(web.runs[1].id).waitFor();
  });

  await step("the log merges all tasks, follows them, and keeps markup as text", async () => {
    await page.goto(urlOf(`${web.id}?tab=logs`));
    await seeLog(
      page,
      [0, 1].flatMap((index) => [
        `web[${index}] v2 stdout │ ${MARKUP} from ${index}`,
        `web[${index}] v2 stderr │ warning from ${index}`,
      ]),
    );
    assert.equal(await page.locator("main img").count(), 0);
    problems.push(...(await accessibilityProblems(page)));
    await follow(page, "stderr");
    await follow(page, "web[1]");
    await seeLog(page, ["web[1] v2 │ warning from 1"]);
    await follow(page, "stdout");
    await seeLog(page, [`web[1] v2 │ ${MARKUP} from 1`]);
    await cluster.run(`exec ${web.runs[1].id} touch talk`);
    await see(page, "later from 1");
  });

  await step("two versions are compared, with durations as people write them", async () => {
    await follow(page, "Versions");
    const card = region(page, "Difference");
    const lines = (/** @type {string} */ tag) => card.locator(tag).allTextContents();
    await card.getByText("env.PASSWORD").waitFor();
    assert.deepEqual(await lines("del"), ["-hello", "-sesame", "-6h"]);
    assert.deepEqual(await lines("ins"), [`+${MARKUP}`, "+- host: shop.example.org", "+1m30s"]);
    assert.equal(await page.locator("main img").count(), 0);
    problems.push(...(await accessibilityProblems(page)));
    await card.getByLabel("From").selectOption("version 2");
    await see(page, "The definitions are the same.");
    assert.equal(web.spec.stop_grace, "90secs");
    for (const [compare, expected] of Object.entries({ 1: 400, "1,x": 400, "1,9": 404 })) {
      const answer = await read(page, `console/jobs?id=${web.id}&compare=${compare}`);
      assert.equal(answer.status, expected, answer.text);
    }
  });

  await step("the editor numbers its lines, and marks a wrong one", async () => {
    await follow(page, "Edit");
    const editor = page.getByLabel("Definition");
    const definition = await editor.inputValue();
    assert.match(definition, /^stop_grace: 1m30s$/m);
    await editor.fill(`name: web\n${"# comment\n".repeat(98)}replicas: 2`);
    await page.getByRole("button", { name: "Review and submit" }).click();
    const mark = page.locator(".editor mark");
    assert.equal(await mark.textContent(), "100\n");
    await editor.evaluate((it) => it.scrollTo(0, it.scrollHeight));
    await eventually(async () => {
      const [field, number] = [await editor.boundingBox(), await mark.boundingBox()];
      assert(field && number);
      const below = field.y + field.height - (number.y + number.height);
      assert(below >= 0 && below < number.height, `${below} pixels are below the last number`);
    });
    problems.push(...(await accessibilityProblems(page)));
    await editor.fill(definition);
    await act(page, "Review and submit", "", "is unchanged");
    await page.locator(".title .badge").waitFor();
  });

  const setGate = (/** @type {string} */ value) => {
    cluster.write("gate", value);
    return cluster.run("secret set gate --file gate --team shop");
  };
  await setGate("closed");
  const command =
    "echo try of $CAPROCK_JOB_INDEX; test $CAPROCK_JOB_INDEX = 0 || test $GATE = open";
  await submit({ name: "sum", command, count: 3, secrets: { GATE: "gate" }, time_limit: "6h" });
  const sum = await status("sum");

  await step("a viewer gets no output, no old values and no retry", async () => {
    await cluster.run("team add shop bob --as viewer");
    const viewer = await openAs("bob");
    await viewer.getByRole("row", { name: /^web\[0\]/ }).waitFor();
    await follow(viewer, "Logs");
    await see(viewer, "The output is hidden");
    await see(viewer, /You are a viewer in the team shop.*read the output/);
    await follow(viewer, "Versions");
    await see(viewer, "The values are hidden");
    await region(viewer, "versions").getByText("env", { exact: true }).waitFor();
    const { status, text } = await read(viewer, `console/jobs?id=${web.id}&compare=1,2`);
    assert.equal(status, 403);
    assert.doesNotMatch(text + (await viewer.content()), /sesame/);
    await viewer.goto(urlOf(sum.id));
    await viewer.locator(".title").getByText("failed").waitFor();
    assert.deepEqual(await viewer.locator("main button, main a.button").allInnerTexts(), []);
    await viewer.close();
  });

  await step("a member of another team gets nothing from the routes of the page", async () => {
    const stranger = await openAs("bea");
    await see(stranger, "or you may not see it");
    const [{ id, agent }] = web.runs;
    const log = `/frameworks/${web.framework_id}/executors/${id}/runs/latest/stdout`;
    for (const [path, secret] of [
      [`console/jobs?id=${web.id}&compare=1,2`, "sesame"],
      ["services/web@shop?all=true", id],
      [`agents/${agent.id}/containers`, id],
      [`agents/${agent.id}/files/download?path=${log}`, MARKUP],
    ]) {
      assert((await read(page, path)).text.includes(secret), path);
      assert(!(await read(stranger, path)).text.includes(secret), path);
    }
    await stranger.close();
  });

  await step("one failed task is retried, and then the others", async () => {
    await page.goto(urlOf(sum.id));
    await page.locator(".title").getByText("failed").waitFor();
    await page.locator(".facts").getByText("6h", { exact: true }).waitFor();
    await setGate("open");
    await page.getByRole("button", { name: "Retry sum[2]" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Retry" }).click();
    await page.getByRole("row", { name: /^sum\[2\] .* succeeded/ }).waitFor();
    await page.locator(".title").getByText("failed").waitFor();
    await act(page, "Retry", "", "Runs 1 failed task again");
    await page.locator(".title").getByText("succeeded").waitFor();
    assert.equal((await status("sum")).runs[0].id, `sum.${sum.id}.0.1`);
    assert.equal(await page.getByRole("button", { name: /^Retry/ }).count(), 0);
    await page.goto(urlOf(`${sum.id}?tab=logs&stream=stdout`));
    await seeLog(page, ["sum[0] │ try of 0", "sum[1] │ try of 1", "sum[2] │ try of 2"]);
  });

  await step("every tab fits a phone", async () => {
    await page.setViewportSize({ width: 390, height: 800 });
    for (const [tab, selector] of [
      ["summary", "polyline"],
      ["logs", ".following"],
      ["versions", ".changes"],
    ]) {
      await page.goto(urlOf(`${web.id}?tab=${tab}`));
      await page.locator(selector).first().waitFor({ state: "attached" });
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390, tab);
    }
  });
});
