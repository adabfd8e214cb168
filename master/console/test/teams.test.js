// Two teams whose tasks run as the same user, and whose objects have the same names. `ann`
// administers the cluster, `sam` administers the team `shop`, and `bea` submits in `blog`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { accessibilityProblems, launch, open } from "./browser.js";
import { Cluster, eventually, USER } from "./cluster.js";
import { act, follow, logIn, read, see, steps } from "./steps.js";

/** @typedef {import("playwright-core").Page} Page */

const SERVICE = `name: web
command: sleep 904
cpus: 0.1
mem: 32
secrets: {KEY: key}
volumes: [{name: data, path: data, size: 10MB}]
service: {min_healthy_time: 0s}
`;
const LISTS = ["Jobs", "Tasks", "Roles", "Volumes", "Secrets"];

/** @param {Page} page */
const switcher = (page) => page.getByLabel("Selected team");

/** Opens a list, and waits until its rows belong to these teams. @param {Page} page @param {string} section @param {string[]} expected */
async function seeTeams(page, section, expected) {
  await follow(page, section);
  await page.getByRole("heading", { name: new RegExp(section, "i"), level: 1 }).waitFor();
  await eventually(async () => {
    const teams = new Set(await page.locator("td.team").allInnerTexts());
    // The default team has roles before it has any work.
    if (section === "Roles" && expected.length > 1) teams.delete("default");
    assert.deepEqual([...teams].sort(), expected, section);
  });
}

test("two teams share a cluster", async (context) => {
  const cluster = new Cluster();
  context.after(() => cluster.stop());
  const launched = launch();
  context.after(async () => (await launched).close());
  const [browser] = await Promise.all([launched, cluster.start()]);
  cluster.write("key", "open-sesame");
  for (const team of ["shop", "blog"]) {
    await eventually(() => cluster.run(`team create ${team} --users ${USER}`));
    await cluster.run(`secret set key --file key --team ${team}`);
  }
  await cluster.run("team add shop sam --as admin");
  await cluster.run("team add blog bea");
  /** @type {string[]} */
  const problems = [];
  const openAs = async (/** @type {string} */ name) => {
    const page = await open(browser, `https://${cluster.gateway}/`, problems);
    await logIn(page, name);
    await switcher(page).waitFor();
    return page;
  };
  const [ann, sam, bea] = [await openAs("ann"), await openAs("sam"), await openAs("bea")];
  const step = steps(context, ann, problems);
  const webOf = async (/** @type {string} */ team) =>
    JSON.parse(await cluster.run(`job status web --team ${team} -o json`));

  await step("a job is submitted in the selected team, as its user", async () => {
    assert.deepEqual(await switcher(sam).locator("option").allInnerTexts(), ["shop"]);
    await switcher(ann).selectOption("blog");
    for (const [page, team] of /** @type {const} */ ([
      [sam, "shop"],
      [ann, "blog"],
    ])) {
      await follow(page, "Jobs");
      await see(page, `No jobs in the team ${team}`);
      await follow(page, "Submit job");
      assert.equal(await page.getByLabel("Run as user").inputValue(), USER);
      await follow(page, "File");
      await page.getByLabel("Definition").fill(SERVICE);
      await act(page, "Review and submit", "", `web@${team} is created`);
      await page.locator(".facts").getByRole("link", { name: team }).first().waitFor();
      await cluster.run(`job wait web --team ${team}`);
    }
  });

  await step("the switcher scopes the lists, and is remembered", async () => {
    await ann.reload();
    assert.equal(await switcher(ann).inputValue(), "blog");
    for (const section of LISTS) await seeTeams(ann, section, ["blog"]);
    await switcher(ann).selectOption("All teams");
    for (const section of LISTS) await seeTeams(ann, section, ["blog", "shop"]);
    await follow(ann, "Agents");
    await follow(ann, "Map");
    await see(ann, "web@blog");
    await see(ann, "web@shop");
  });

  await step("links lead to the right one of two services with the same name", async () => {
    for (const team of ["shop", "blog"]) {
      const page = new RegExp(`#/jobs/${(await webOf(team)).id}$`);
      await seeTeams(ann, "Secrets", ["blog", "shop"]);
      const row = ann.getByRole("row", { name: new RegExp(team) });
      await row.getByRole("link", { name: "web" }).click();
      await ann.waitForURL(page);
      await follow(ann, "web[0]");
      await see(ann, "State history");
      await follow(ann, "web");
      await ann.waitForURL(page);
    }
    await switcher(ann).selectOption("shop");
    await follow(ann, "Edit");
    await act(ann, "Review and submit", "", "web@blog is unchanged");
    await ann.locator(".title .badge").waitFor();
  });

  await step("a member sees nothing of the other team", async () => {
    for (const section of LISTS) await seeTeams(sam, section, ["shop"]);
    const { id, framework_id, runs } = await webOf("blog");
    const lists = "members overview jobs tasks frameworks roles volumes secrets agents?map=1";
    const ofAgent = [`agents?id=${runs[0].agent.id}`, `effects?remove=${runs[0].agent.id}`];
    for (const path of [...lists.split(" "), ...ofAgent, `frameworks?id=${framework_id}`]) {
      for (const selection of ["", `${path.includes("?") ? "&" : "?"}team=blog`]) {
        const { status, text } = await read(sam, `console/${path}${selection}`);
        assert.equal(status, 200, text);
        assert.doesNotMatch(text, new RegExp(`blog|web\\.${id}\\.`), path);
      }
    }
    const hidden = [`jobs?id=${id}`, "jobs?id=web@blog", `tasks?id=${runs[0].id}`, "roles?id=blog"];
    for (const path of hidden) assert.equal((await read(sam, `console/${path}`)).status, 404, path);
    const runner = JSON.parse((await read(sam, `console/frameworks?id=${framework_id}`)).text);
    assert.deepEqual([runner.task_count, runner.may_tear_down], [1, false]);
  });

  await step("a member sees its quota, and the resources and files of others as sums", async () => {
    await cluster.run("quota set shop --limits cpus:3");
    await follow(sam, "Teams");
    await sam.getByRole("row", { name: /^shop .* 0.1 \/ 3/ }).waitFor();
    await follow(sam, "Usage");
    await sam.getByRole("row", { name: /^web #\d+ shop sam 1 0.1/ }).waitFor();
    await sam.getByRole("row", { name: /^Work of others 0.1/ }).waitFor();
    const { runs } = await webOf("blog");
    await sam.goto(`https://${cluster.gateway}/#/agents/${runs[0].agent.id}?disk=all`);
    await see(sam, "Tasks and volumes of others");
    assert.doesNotMatch(await sam.locator("main").innerText(), /blog/);
  });

  await step("only a complete overview says that nothing needs attention", async () => {
    await switcher(ann).selectOption("All teams");
    await follow(ann, "Overview");
    await see(ann, "Nothing needs attention.");
    cluster.write("huge.yaml", "{name: huge, command: sleep 905, cpus: 64, service: {}}");
    await cluster.run(`job submit huge.yaml --team blog`);
    await see(ann, "Service huge@blog is missing instances");
    await switcher(ann).selectOption("shop");
    await follow(sam, "Overview");
    for (const page of [ann, sam]) {
      await see(page, /No problem was found in this view.*outside the team shop.*is unknown/);
    }
    const { status, text } = await read(sam, "status");
    assert.equal(status, 200);
    assert.doesNotMatch(text, /blog|huge/);
  });

  await step("a team's administrator adds, changes and removes a member", async () => {
    await follow(bea, "Teams");
    await follow(bea, "blog");
    await bea.getByRole("row", { name: /bea submitter/ }).waitFor();
    assert.equal(await bea.locator("main button").count(), 0);
    await follow(sam, "Teams");
    await follow(sam, "shop");
    await act(sam, "Add member", "..");
    await see(sam, "Enter the name of a principal.");
    await sam.keyboard.press("Escape");
    await act(sam, "Add member", "bea");
    await switcher(bea).selectOption("shop");
    await seeTeams(bea, "Tasks", ["shop"]);
    await bea.getByRole("link", { name: "web[0]" }).click();
    const kill = bea.getByRole("button", { name: "Kill" });
    await kill.waitFor();

    const row = sam.getByRole("row", { name: /^bea/ });
    await row.getByRole("button", { name: "Change" }).click();
    await sam.getByRole("dialog").getByLabel("Permissions").selectOption("viewer");
    problems.push(...(await accessibilityProblems(sam)));
    await sam.getByRole("dialog").getByRole("button", { name: "Change" }).click();
    await kill.waitFor({ state: "detached" });
    await see(bea, "State history");

    await row.getByRole("button", { name: "Remove" }).click();
    await sam.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
    await see(bea, "or you may not see it");
    await seeTeams(bea, "Jobs", ["blog"]);
    assert.match(await cluster.run("audit --who sam"), /bea/);
  });

  await step("pages with teams are accessible, and long names hide no column", async () => {
    const team = `${"recommendation-".repeat(3)}systems`;
    await cluster.run(`team create ${team} --users ${USER}`);
    const name = `${"nightly-aggregation-".repeat(2)}3`;
    await cluster.run(`job submit --team ${team} --name ${name} --command true`);
    await cluster.run(`job wait ${name} --team ${team}`);
    await switcher(ann).selectOption("All teams");
    for (const section of [...LISTS, "Frameworks", "Teams"]) {
      await follow(ann, section);
      await ann.getByRole("heading", { name: new RegExp(section, "i"), level: 1 }).waitFor();
      const excess = await ann
        .locator("main .scroll")
        .evaluate((it) => it.scrollWidth - it.clientWidth);
      assert.equal(excess, 0, section);
    }
    problems.push(...(await accessibilityProblems(ann)));
    await follow(ann, "Jobs");
    await follow(ann, "Submit job");
    await ann.locator("main select").first().selectOption("shop");
    await eventually(async () =>
      assert.equal(await ann.getByLabel("Run as user").inputValue(), USER),
    );
    problems.push(...(await accessibilityProblems(ann)));
  });
});
