// A terminal in a task's container, drawn by xterm.js.

import { button, muted, notice } from "../../components/basics.js";
import { PALETTE } from "../../lib/ansi.js";
import { messageOf } from "../../lib/api.js";
import { h, submitted } from "../../lib/dom.js";
import { Exec } from "../../lib/exec.js";
import { redraw } from "../../lib/redraw.js";

const COLOURS = ["Black", "Red", "Green", "Yellow", "Blue", "Magenta", "Cyan", "White"];
const THEME = Object.fromEntries([
  ["background", "#0d1117"],
  ["foreground", "#d5dce6"],
  ...COLOURS.map((name, index) => [name.toLowerCase(), PALETTE[index]]).slice(1),
  ...COLOURS.map((name, index) => [`bright${name}`, PALETTE[index + 8]]),
]);

/**
 * @typedef {object} Shell
 * @property {HTMLElement} element
 * @property {Exec} exec
 * @property {() => void} [dispose]
 * @property {string} [result] how it ended
 * @property {boolean} [hasFailed]
 */

/** @type {Shell | undefined} */
let current;

/** Ends the session. A terminal must not outlive its page or its login. */
export function closeTerminal() {
  current?.exec.close();
  current?.dispose?.();
  current = undefined;
}
addEventListener("hashchange", closeTerminal);

/** Loads xterm.js, which is larger than the rest of the console. */
async function loadLibrary() {
  const url = (/** @type {string} */ name) => new URL(name, import.meta.url).href;
  const styles = new Promise((onload, reject) => {
    const link = document.createElement("link");
    if (document.getElementById("xterm")) return onload(null);
    const onerror = () => {
      link.remove();
      reject(new Error("The terminal could not load its files. Reload the page."));
    };
    const attributes = { id: "xterm", rel: "stylesheet", href: url("xterm.css"), onload, onerror };
    document.head.append(Object.assign(link, attributes));
  });
  /** @type {[typeof import("@xterm/xterm"), typeof import("@xterm/addon-fit"), unknown]} */
  const [{ Terminal }, { FitAddon }] = await Promise.all([
    import(url("xterm.js")),
    import(url("xterm-fit.js")),
    styles,
  ]);
  return { Terminal, FitAddon };
}

/** @param {number | undefined} status as wait(2) reports it */
function describeExit(status) {
  if (status === undefined) return "The command has exited.";
  if (status & 0x7f) return `The command was killed by signal ${status & 0x7f}.`;
  return `The command exited with status ${status >> 8}.`;
}

/** @param {Shell} shell @param {string[]} words */
async function run(shell, words) {
  const { Terminal, FitAddon } = await loadLibrary();
  if (current !== shell) return "";
  const { element, exec } = shell;
  const fontFamily = getComputedStyle(element).getPropertyValue("--mono");
  const terminal = new Terminal({ fontFamily, fontSize: 13, theme: THEME, scrollback: 5000 });
  const fit = new FitAddon();
  const observer = new ResizeObserver(() => fit.fit());
  shell.dispose = () => {
    observer.disconnect();
    terminal.dispose();
  };
  terminal.loadAddon(fit);
  terminal.open(element);
  fit.fit();
  observer.observe(element);
  // The terminal takes every other key, so this one lets keyboard users leave it.
  terminal.attachCustomKeyEventHandler(({ key, shiftKey }) => !(key === "Tab" && shiftKey));
  terminal.onData((text) => exec.type(text));
  terminal.onResize(({ rows, cols }) => exec.resize({ rows, columns: cols }));
  terminal.focus();
  const size = { rows: terminal.rows, columns: terminal.cols };
  const show = (/** @type {Uint8Array} */ data) =>
    new Promise((done) => terminal.write(data, () => done(undefined)));
  return describeExit(await exec.run(words, size, show));
}

/** @param {TaskDetail} task @param {string} command */
async function connect({ agent_id, container_id }, command) {
  if (!container_id) return;
  closeTerminal();
  /** @type {Shell} */
  const shell = { element: document.createElement("div"), exec: new Exec(agent_id, container_id) };
  current = shell;
  redraw();
  try {
    shell.result = await run(shell, command.trim().split(/\s+/));
  } catch (error) {
    Object.assign(shell, { result: `The session ended: ${messageOf(error)}`, hasFailed: true });
  }
  redraw();
}

/** Whether the tab has anything to offer. It stays after the task ends, to keep its output. @param {TaskDetail} task */
export const hasTerminal = (task) =>
  Boolean(current) ||
  (task.may?.exec === true && task.state === "running" && task.container_id !== null);

/** @param {TaskDetail} task */
export function terminalTab(task) {
  const isOpen = current !== undefined && !current.result;
  const onsubmit = (/** @type {Event} */ event) => connect(task, submitted(event).command);
  const disconnect = () => {
    closeTerminal();
    redraw();
  };
  const advice = isOpen
    ? "Leaving this tab ends the session. Shift+Tab moves the focus out of the terminal."
    : `Runs a program in the task's container, as user ${task.user}. Spaces separate its arguments, also in quotes.`;
  return h(
    "section.card",
    { "aria-label": "terminal" },
    h(
      "form.toolbar",
      { onsubmit },
      h("input", {
        name: "command",
        "aria-label": "Program",
        value: "/bin/sh",
        required: true,
        disabled: isOpen,
        spellcheck: "false",
      }),
      isOpen
        ? button("Disconnect", disconnect)
        : h("button.button.primary", { key: "connect" }, "Connect"),
      muted(advice),
    ),
    current?.result && notice(current.hasFailed ? "error" : "info", current.result),
    current && h("div.screen", { content: current.element }),
  );
}
