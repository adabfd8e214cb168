// Turns a program's output into lines of styled text. Colours and emphasis are kept, a carriage
// return overwrites its line, and all other terminal codes are dropped.

/** @typedef {{color?: string, background?: string, classes: string[]}} Style */
/** @typedef {{text: string, style: Style}} Span */

const CHARS_MAX = 500_000;
/** Every span is an element, and a browser is slow with many more. */
const SPANS_MAX = 20_000;
/** An unfinished sequence that is longer than this is garbage, and must not hide later output. */
const SEQUENCE_CHARS_MAX = 4096;

const ESC = "\\x1b";
/** A control sequence, a string such as a title or a link, a short sequence, or one character. */
const CODE = new RegExp(
  `${ESC}\\[([0-?]*)[ -/]*([@-~])|${ESC}[\\]PX^_][^\\x07${ESC}\\n]*(?:\\x07|${ESC}\\\\)?|` +
    `${ESC}[ -/]*[0-~]|[\\x00-\\x08\\x0a-\\x1f\\x7f-\\x9f]`,
  "g",
);
/** The start of a sequence that the next read may complete. */
const UNFINISHED = new RegExp(
  `${ESC}(?:\\[[0-?]*[ -/]*|[\\]PX^_][^\\x07${ESC}\\n]*${ESC}?|[ -/]*)$`,
);

/** @type {Style} */
export const PLAIN = { classes: [] };

/** The 16 basic colours, readable on the dark background of logs and terminals. */
export const PALETTE = (
  "#8793a6 #ff7b72 #56d364 #e3b341 #79b8ff #d2a8ff #56d4dd #d5dce6 " +
  "#9aa5b5 #ffa198 #7ee787 #f2cc60 #a5d6ff #e2c5ff #b3f0ff #ffffff"
).split(" ");

/** The class of each emphasis, by the code that starts it. @type {Record<number, string>} */
const EMPHASES = { 1: "bold", 2: "faint", 3: "italic", 4: "underline" };
/** @type {Record<number, string[]>} */
const ENDINGS = { 22: ["bold", "faint"], 23: ["italic"], 24: ["underline"] };

/** @param {number[]} parts */
const rgb = (parts) => `rgb(${parts.join(" ")})`;

/** Takes the arguments of the codes 38 and 48 from the list. @param {number[]} codes */
function extendedColour(codes) {
  if (codes.shift() === 2) return rgb(codes.splice(0, 3));
  const index = codes.shift() ?? 0;
  if (index < 16) return PALETTE[index];
  if (index >= 232) return rgb(Array(3).fill(8 + (index - 232) * 10));
  const levels = [36, 6, 1].map((step) => Math.floor((index - 16) / step) % 6);
  return rgb(levels.map((level) => level && 55 + level * 40));
}

/** @param {Style} before @param {string} parameters such as `1;31` @returns {Style} */
function restyled(before, parameters) {
  let style = { ...before };
  const codes = parameters.replaceAll("::", ":").split(/[;:]/).map(Number);
  for (let code = codes.shift(); code !== undefined; code = codes.shift()) {
    const [group, index] = [Math.floor(code / 10), code % 10];
    const target = group === 3 || group === 9 ? "color" : "background";
    if (code === 0) style = { ...PLAIN };
    else if (code in EMPHASES) style.classes = [...new Set([...style.classes, EMPHASES[code]])];
    else if (code in ENDINGS)
      style.classes = style.classes.filter((it) => !ENDINGS[code].includes(it));
    else if (code === 38 || code === 48) style[target] = extendedColour(codes);
    else if (code === 58) extendedColour(codes);
    else if (code === 39 || code === 49) style[target] = undefined;
    else if (group === 3 || group === 4) style[target] = PALETTE[index];
    else if ((group === 9 || group === 10) && index < 8) style[target] = PALETTE[index + 8];
  }
  return style.color || style.background || style.classes.length > 0 ? style : PLAIN;
}

/** Whether a line contains a text, in any case. @param {Span[]} line @param {string} search */
export function contains(line, search) {
  if (!search) return true;
  const text = line.map((it) => it.text).join("");
  return text.toLowerCase().includes(search.toLowerCase());
}

/** The most recent output of a program. */
export class Screen {
  /** @type {Span[][]} */
  lines = [[]];
  /** Whether earlier output is missing. */
  isTruncated = false;
  /** Changes with every write. */
  version = 0;
  #style = PLAIN;
  #unfinished = "";
  #isAtLineStart = false;

  /** @param {string} [search] finished lines that do not contain it are dropped */
  constructor(search = "") {
    this.search = search;
  }

  get isEmpty() {
    return this.lines.length === 1 && this.lines[0].length === 0;
  }

  /** @param {string} piece which may end within a sequence */
  write(piece) {
    const all = this.#unfinished + piece;
    this.#unfinished = all.slice(-SEQUENCE_CHARS_MAX).match(UNFINISHED)?.[0] ?? "";
    const text = all.slice(0, all.length - this.#unfinished.length);
    let done = 0;
    for (const { 0: code, 1: parameters, 2: command, index } of text.matchAll(CODE)) {
      this.#print(text.slice(done, index));
      done = index + code.length;
      if (code === "\n") this.#finishLine();
      else if (code === "\r" || (command === "G" && Number(parameters) <= 1))
        this.#isAtLineStart = true;
      else if (code === "\b") this.#erase();
      else if (command === "m" && !/[<-?]/.test(parameters))
        this.#style = restyled(this.#style, parameters);
    }
    this.#print(text.slice(done));
    this.#trim();
    this.version += 1;
    return this;
  }

  get #line() {
    return this.lines[this.lines.length - 1];
  }

  #finishLine() {
    if (!contains(this.#line, this.search)) this.lines.pop();
    this.lines.push([]);
  }

  /** @param {string} text */
  #print(text) {
    if (!text) return;
    if (this.#isAtLineStart) this.#line.length = 0;
    this.#isAtLineStart = false;
    const last = this.#line.at(-1);
    if (last?.style === this.#style) last.text += text;
    else this.#line.push({ text, style: this.#style });
  }

  #erase() {
    const last = this.#line.pop();
    if (last && last.text.length > 1) this.#line.push({ ...last, text: last.text.slice(0, -1) });
  }

  #trim() {
    let [chars, spans] = [CHARS_MAX, SPANS_MAX];
    for (let row = this.lines.length - 1; row >= 0; row--) {
      const line = this.lines[row];
      const first = line.findLastIndex(({ text, style }) => {
        chars -= text.length;
        spans -= Number(style !== PLAIN);
        return chars < 0 || spans < 0;
      });
      chars -= 1;
      if (first < 0 && chars >= -1) continue;
      if (first >= 0) {
        line.splice(0, first);
        line[0].text = line[0].text.slice(Math.max(0, -chars - 1));
      }
      this.lines.splice(0, row);
      this.isTruncated = true;
      return;
    }
  }
}
