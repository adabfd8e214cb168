// The files in a task's sandbox.

import { ago, code, empty, loaded, muted } from "../../components/basics.js";
import { icon } from "../../components/icons.js";
import { screenText } from "../../components/output.js";
import { pager, table } from "../../components/table.js";
import { Screen } from "../../lib/ansi.js";
import { onAgent } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes } from "../../lib/format.js";
import { live, liveJson } from "../../lib/live.js";
import { currentRoute, hrefWith } from "../../lib/router.js";
import { readPiece } from "../../lib/sandbox.js";
import { downloadButton } from "./logs.js";

const PAGE_LENGTH = 100;
const OPTIONS = { intervalMs: 5000, isOptional: true };

/** @param {SandboxFile} file */
const nameOf = (file) => file.path.split("/").at(-1) ?? "";
/** @param {SandboxFile} file */
const isDirectory = (file) => file.mode.startsWith("d");
/** @param {string[]} directory @param {string} [file] */
const hrefOf = (directory, file) => hrefWith({ dir: directory.join("/"), file, offset: undefined });

/** @param {TaskDetail} task @param {string[]} directory */
function listing(task, directory) {
  const path = [task.sandbox, ...directory].join("/");
  /** @type {import("../../lib/live.js").Live<SandboxFile[]>} */
  const source = liveJson(
    onAgent(task.agent_id, "files/browse"),
    { path },
    { ...OPTIONS, name: path },
  );
  if (source.error?.status === 404)
    return empty("No such directory", "The agent may have deleted the sandbox.");
  const open = (/** @type {SandboxFile} */ file) =>
    isDirectory(file) ? hrefOf([...directory, nameOf(file)]) : hrefOf(directory, nameOf(file));
  return loaded(source, (files) => {
    if (files.length === 0) return empty("The directory is empty");
    const sorted = files.toSorted((a, b) => Number(isDirectory(b)) - Number(isDirectory(a)));
    const offset = Math.min(Number(currentRoute().query.offset) || 0, files.length - 1);
    const rows = sorted.slice(offset, offset + PAGE_LENGTH);
    return [
      table(
        [
          {
            title: "Name",
            kind: "wrap",
            cell: (file) =>
              h(
                "a.with-icon",
                { href: open(file) },
                icon(isDirectory(file) ? "directory" : "file"),
                nameOf(file),
              ),
          },
          {
            title: "Size",
            kind: "number",
            cell: (file) => (isDirectory(file) ? muted("–") : bytes(file.size)),
          },
          { title: "Owner", cell: (file) => file.uid },
          { title: "Mode", cell: (file) => code(file.mode) },
          { title: "Modified", cell: (file) => ago(file.mtime * 1000) },
        ],
        rows,
      ),
      pager({ rows, offset, limit: PAGE_LENGTH, matched: files.length }),
    ];
  });
}

/** A file with terminal codes is shown like a log. @param {Uint8Array} data */
function textOf(data) {
  const text = new TextDecoder().decode(data);
  return text.includes("\x1b") ? screenText(new Screen().write(text)) : h("pre", null, text);
}

/** @param {import("../../lib/sandbox.js").Source} source */
function preview(source) {
  const piece = live(source.path, "", (signal) => readPiece(source, 0, signal), OPTIONS);
  return loaded(piece, ({ data, size }) => {
    if (size === 0) return empty("The file is empty");
    if (data.includes(0))
      return empty("This is a binary file", `Download it to read its ${bytes(size)}.`);
    return [
      h("div.output", { tabindex: 0 }, textOf(data)),
      data.length < size &&
        h(
          "footer.pager",
          null,
          muted(`Showing the first ${bytes(data.length)} of ${bytes(size)}.`),
        ),
    ];
  });
}

/** @param {TaskDetail} task */
export function filesTab(task) {
  const { dir = "", file } = currentRoute().query;
  const directory = dir.split("/").filter(Boolean);
  const source = { agentId: task.agent_id, path: [task.sandbox, ...directory, file].join("/") };
  const parents = ["sandbox", ...directory].map((name, depth) => [
    h("a", { href: hrefOf(directory.slice(0, depth)) }, name),
    muted(" / "),
  ]);
  return h(
    "section.card",
    null,
    h(
      "div.toolbar",
      null,
      h("nav", { "aria-label": "Path" }, parents, file),
      h("div.actions", null, file && downloadButton(source)),
    ),
    file ? preview(source) : listing(task, directory),
  );
}
