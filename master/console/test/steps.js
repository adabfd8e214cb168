// What a user does on a page, and the sequence of a test's steps.

import assert from "node:assert/strict";

/** @typedef {import("playwright-core").Page} Page */

/** @param {Page} page @param {string} name @param {string} password */
export async function logIn(page, name, password = `secret-of-${name}`) {
  await page.getByLabel("User name").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}

/** @param {Page} page @param {string} name */
export const follow = (page, name) => page.getByRole("link", { name, exact: true }).first().click();

/** Opens the log of the first task on the page of a job. @param {Page} page */
export const openTaskLog = (page) =>
  page.getByRole("region", { name: "tasks" }).getByRole("link", { name: "Logs" }).first().click();

/** @param {Page} page @param {string | RegExp} text */
export const see = (page, text) => page.getByText(text).first().waitFor();

/** Waits for a text of a member in the diagram. @param {Page} page @param {number} id @param {RegExp} text */
export function seeMember(page, id, text) {
  const members = page.getByRole("region", { name: "Quorum" }).getByRole("listitem");
  const member = members.filter({ has: page.getByText(`Member ${id}`, { exact: true }) });
  return member.filter({ hasText: text }).waitFor();
}

/** Reads a route with the page's session. @param {Page} page @param {string} path */
export const read = (page, path) =>
  page.evaluate(async (url) => {
    const session = Object.keys(localStorage).find((key) => key.endsWith("session")) ?? "";
    const headers = { Authorization: `Bearer ${localStorage[session]}` };
    const response = await fetch(url, { headers });
    return { status: response.status, text: await response.text() };
  }, path);

/**
 * Clicks a button and confirms.
 * @param {Page} page
 * @param {string} name
 * @param {string} [value] for the dialog's field
 * @param {string} [effect] what the dialog must announce
 */
export async function act(page, name, value, effect) {
  await page.getByRole("button", { name, exact: true }).click();
  const dialog = page.getByRole("dialog");
  if (effect) await dialog.getByText(effect).waitFor();
  if (value) await dialog.locator("input").first().fill(value);
  await dialog.getByRole("button").last().click();
}

/**
 * Returns a function that runs a step, unless an earlier one has failed.
 * @param {import("node:test").TestContext} context
 * @param {Page} page is printed after a failure
 * @param {string[]} problems must stay empty
 */
export function steps(context, page, problems) {
  let hasFailed = false;
  return (/** @type {string} */ name, /** @type {() => Promise<void>} */ run) =>
    context.test(name, { skip: hasFailed && "an earlier step failed" }, async () => {
      hasFailed = true;
      await run().catch(async (error) => {
        console.error(await page.locator("body").innerText(), problems);
        throw error;
      });
      assert.deepEqual(problems, []);
      hasFailed = false;
    });
}
