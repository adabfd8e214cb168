// Starts Chromium, and records everything that goes wrong in its pages.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";
import { DEADLINE_MS } from "./cluster.js";

export function launch() {
  const candidates = (process.env.PATH ?? "").split(delimiter).map((it) => join(it, "chromium"));
  const executablePath = process.env.CHROMIUM ?? candidates.find((path) => existsSync(path));
  if (!executablePath) throw new Error("chromium is not on PATH: install it, or set CHROMIUM");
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
 * Opens a page with its own storage.
 * @param {import("playwright-core").Browser} browser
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
