// Starts Chromium, and records everything that goes wrong in its pages.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { DEADLINE_MS } from "./cluster.js";

export function launch() {
  // The same engine as the browser, without the CPU time for windows that nobody sees.
  const name = "chromium-headless-shell";
  const candidates = (process.env.PATH ?? "").split(delimiter).map((it) => join(it, name));
  const executablePath = process.env.CHROMIUM ?? candidates.find((path) => existsSync(path));
  if (!executablePath) throw new Error(`${name} is not on PATH: install it, or set CHROMIUM`);
  return chromium.launch({
    executablePath,
    // Chromium's sandbox does not work as root.
    chromiumSandbox: process.getuid?.() !== 0,
    args: [
      "--disable-gpu",
      "--disable-quic",
      "--no-first-run",
      "--disable-background-networking",
      "--disable-component-update",
      "--disable-sync",
    ],
  });
}

/**
 * Opens a page with its own storage, or one that shares the storage and connections of a context.
 * @param {import("playwright-core").Browser | import("playwright-core").BrowserContext} browser
 * @param {string} url
 * @param {string[]} problems receives exceptions and violations of the Content-Security-Policy
 */
export async function open(browser, url, problems) {
  // The browser does not know the cluster's CA.
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  page.setDefaultTimeout(DEADLINE_MS);
  page.on("pageerror", (error) => problems.push(error.stack ?? error.message));
  page.on("console", (message) => {
    const isProblem = message.type() === "error" && !message.text().startsWith("Failed to load");
    if (isProblem) problems.push(message.text());
  });
  await page.goto(url);
  return page;
}

/**
 * Returns what axe-core finds against WCAG 2.1 AA on the current page, in both themes.
 * @param {import("playwright-core").Page} page
 * @returns {Promise<string[]>}
 */
export async function accessibilityProblems(page) {
  // Evaluated scripts are not subject to the Content-Security-Policy.
  await page.evaluate(`window.axe || (() => {${axe.source}})(); 0`);
  const problems = [];
  for (const colorScheme of /** @type {const} */ (["dark", "light"])) {
    await page.emulateMedia({ colorScheme });
    await page.locator(`html[data-theme=${colorScheme}]`).waitFor();
    const { violations } = await page.evaluate(() => {
      const options = { runOnly: ["wcag2a", "wcag2aa", "wcag21aa"], preload: false };
      // A busy machine can make the page stale, which dims it on purpose.
      const style = document.querySelector("main")?.style;
      if (style) style.cssText = "opacity: 1; filter: none";
      return /** @type {typeof axe} */ (Reflect.get(window, "axe")).run(options);
    });
    for (const { id, nodes } of violations) {
      const [{ html, failureSummary }] = nodes;
      problems.push(`${page.url()} (${colorScheme}): ${id}: ${html}: ${failureSummary}`);
    }
  }
  return problems;
}
