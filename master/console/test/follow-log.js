// The console's row in tests/matrix: opens a task's log, and prints each mark that appears in it.
// The argument is FRAMEWORK/TASK, and the input is the output of `caprock ui`.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { launch, open } from "./browser.js";

/** @type {string} */
const link = await new Promise((resolve) => {
  createInterface({ input: process.stdin }).on("line", (line) => {
    const found = line.match(/http:\/\/127\S+/);
    if (found) resolve(found[0]);
    else console.log(line);
  });
});
/** @type {string[]} */
const problems = [];
const page = await open(await launch(), link, problems);
await page.getByRole("link", { name: "Jobs" }).first().waitFor();
await page.goto(new URL(`#/tasks/${process.argv[2]}?tab=logs&stream=stdout`, page.url()).href);
for (let shown = 0; ; shown++) {
  const mark = await page.waitForFunction(
    (index) => document.querySelector(".following")?.textContent?.match(/mark-\d+/g)?.[index],
    shown,
    { polling: 100, timeout: 0 },
  );
  assert.deepEqual(problems, []);
  console.log(await mark.jsonValue());
}
