// Records the animation that the README shows: the page of the masters under `caprock ui`, while
// the leader is killed and started again. It plays in real time. The argument is the file to write.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { launch, open } from "./browser.js";
import { Cluster } from "./cluster.js";
import { follow, see, seeMember } from "./steps.js";

const [FILE] = process.argv.slice(2);
const VIEWPORT = { width: 1100, height: 830 };
/** The time that a reader gets for each state. */
const READING_MS = 2500;
/** Frames that follow each other more closely are dropped, to keep the file small. */
const FRAME_MIN_MS = 70;

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {{atMs: number, png: Buffer}} Frame */

/** Shows what the operator does, beside the leader. @param {Page} page @param {string} text */
function caption(page, text) {
  return page.evaluate((content) => {
    const id = "caption";
    const box = document.getElementById(id) ?? document.createElement("code");
    box.style.cssText =
      "position: fixed; top: 190px; right: 50px; padding: 9px 14px; border-radius: 8px;" +
      "background: var(--sidebar); color: #fff; font-size: 14px";
    document.body.append(Object.assign(box, { id, textContent: content }));
  }, text);
}

/** Returns the frames that the page paints. @param {Page} page @param {() => Promise<void>} play */
async function record(page, play) {
  /** @type {Frame[]} */
  const frames = [];
  const session = await page.context().newCDPSession(page);
  /** @type {Promise<unknown>[]} */
  const acknowledgements = [];
  session.on("Page.screencastFrame", ({ data, metadata, sessionId }) => {
    assert(metadata.timestamp);
    frames.push({ atMs: metadata.timestamp * 1000, png: Buffer.from(data, "base64") });
    acknowledgements.push(session.send("Page.screencastFrameAck", { sessionId }));
  });
  await session.send("Page.startScreencast", { format: "png" });
  await play();
  await session.send("Page.stopScreencast");
  await Promise.all(acknowledgements);
  // The browser encodes frames concurrently, so they may arrive out of order.
  return frames.sort((a, b) => a.atMs - b.atMs);
}

/** @param {Frame[]} all @param {string} directory receives the frames */
async function encode(all, directory) {
  const slotOf = (/** @type {Frame} */ { atMs }) => Math.floor(atMs / FRAME_MIN_MS);
  const frames = all.filter((it, index) => !all[index + 1] || slotOf(all[index + 1]) > slotOf(it));
  const inputs = frames.flatMap((frame, index) => {
    const [file, next] = [join(directory, `frame-${index}.png`), frames[index + 1]];
    writeFileSync(file, frame.png);
    return ["-d", String((next ? slotOf(next) - slotOf(frame) : 1) * FRAME_MIN_MS), file];
  });
  await promisify(execFile)("img2webp", ["-min_size", "-lossless", ...inputs, "-o", FILE]);
}

/** @param {Cluster} cluster @param {Page} page @param {number} leader */
async function killAndRestart(cluster, page, leader) {
  const name = `master-${leader}`;
  await sleep(READING_MS * 0.7);
  await caption(page, `$ kill -9 ${cluster.processes.get(name)?.pid}`);
  await sleep(READING_MS * 0.3);
  await cluster.kill(name);
  await see(page, `member ${leader} exited`);
  await seeMember(page, await cluster.leader(), /leader.*Agents2Frameworks1/);
  await sleep(READING_MS * 1.5);
  await caption(page, `# member ${leader} restarts`);
  cluster.restart(name);
  await seeMember(page, leader, /follower.*Agents2.*no lag/);
  await see(page, "tolerates 1 failure");
  await sleep(READING_MS);
}

assert(FILE, "name the file to write");
const cluster = new Cluster();
const browser = await launch();
try {
  await cluster.start({ masters: "--follower-mode gateway", timers: "" });
  await cluster.addSpare();
  /** @type {string[]} */
  const problems = [];
  const page = await open(browser, await cluster.startUi(), problems);
  await page.setViewportSize(VIEWPORT);
  await follow(page, "Masters");
  await seeMember(page, 4, /spare.*Agents2Frameworks0.*no lag/);
  const leader = await cluster.leader();
  cluster.startFramework((leader % 3) + 1);
  await seeMember(page, leader, /leader.*Agents2Frameworks1/);
  const frames = await record(page, () => killAndRestart(cluster, page, leader));
  assert.deepEqual(problems, []);
  await encode(frames, cluster.directory);
} finally {
  await browser.close();
  await cluster.stop();
}
