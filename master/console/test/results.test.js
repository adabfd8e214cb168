// A job with a workspace and results, after its machines have failed.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { accessibilityProblems, launch, open } from "./browser.js";
import { Cluster, eventually, USER } from "./cluster.js";
import { logIn, see, steps } from "./steps.js";

test("the results of a job", async (context) => {
  const cluster = new Cluster();
  context.after(() => cluster.stop());
  const launched = launch();
  context.after(async () => (await launched).close());
  const [browser] = await Promise.all([launched, cluster.start()]);
  await eventually(() => cluster.run(`team create shop --users ${USER}`));
  await cluster.run("team add shop sam");
  mkdirSync(join(cluster.directory, "project"));
  cluster.write("project/fit.sh", "echo loss $CAPROCK_JOB_INDEX | tee loss");
  const fit = { name: "fit", command: "sh fit.sh", count: 2, results: ["loss"] };
  cluster.write("fit.json", JSON.stringify({ ...fit, team: "shop", workspace: "project" }));
  await cluster.run("job submit fit.json --wait");
  const { id, spec } = JSON.parse(await cluster.run("job status fit@shop -o json"));
  await Promise.all(["node-a", "node-b"].map((name) => cluster.kill(name)));
  /** @type {string[]} */
  const problems = [];
  const urlOf = (/** @type {string} */ path) => `https://${cluster.gateway}/#/${path}`;
  const page = await open(browser, urlOf(`jobs/${id}?tab=results`), problems);
  await logIn(page, "sam");
  const step = steps(context, page, problems);

  await step("the results of one task and of all are downloaded", async () => {
    const extracted = async (/** @type {string} */ name, /** @type {string} */ path) => {
      const button = page.getByRole("button", { name, exact: true }).last();
      const [file] = await Promise.all([page.waitForEvent("download"), button.click()]);
      return String(execFileSync("tar", ["-xOf", await file.path(), path]));
    };
    assert.equal(await extracted("Download", "loss"), "loss 1\n");
    assert.equal(await extracted("Download all", "0/loss"), "loss 0\n");
    problems.push(...(await accessibilityProblems(page)));
  });

  await step("an archive that was cut short is not saved", async () => {
    await page.route("**/jobs/*/files*", (route) => route.fulfill({ body: "x".repeat(2048) }));
    await page.getByRole("button", { name: "Download all" }).click();
    await see(page, "The download is incomplete");
  });

  await step("the logs come from the store", async () => {
    await page.goto(urlOf(`jobs/${id}?tab=logs&stream=stdout`));
    await see(page, "loss 0");
    await see(page, "loss 1");
    await page.goto(urlOf(`jobs/${id}`));
    await page
      .getByRole("row", { name: /^fit\[1\]/ })
      .getByRole("link", { name: "Logs" })
      .click();
    await page.getByRole("log", { name: "stdout" }).getByText("loss 1").waitFor();
  });

  await step("the editor keeps the workspace, and explains a directory", async () => {
    await page.goto(urlOf(`submit?from=${id}`));
    const editor = page.getByLabel("Definition");
    const text = await editor.inputValue();
    const review = page.getByRole("button", { name: "Review and submit" });
    await editor.fill(text.replace(spec.workspace, "."));
    await review.click();
    await see(page, "The console cannot upload the directory");
    await editor.fill(text.replace("name: fit", "name: again"));
    await review.click();
    await page.getByRole("dialog").getByRole("button", { name: "Submit" }).click();
    await page.getByRole("heading", { name: /^again/ }).waitFor();
    const again = JSON.parse(await cluster.run(`job status ${Number(id) + 1} -o json`));
    assert.equal(again.name, "again");
    assert.equal(again.spec.workspace, spec.workspace);
  });
});
