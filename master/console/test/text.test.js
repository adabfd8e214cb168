// The conversions of text that need no browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { PALETTE, PLAIN, Screen } from "../web/lib/ansi.js";
import { parseJson, toJson } from "../web/lib/json.js";
import { toYaml } from "../web/lib/yaml.js";

/** @param {Screen} screen */
const textOf = ({ lines }) => lines.map((line) => line.map((it) => it.text).join("")).join("\n");

const NOISY =
  "\x1b[1;32mgreen\x1b(B\x1b[m plain\r\n" +
  "\x1b]8;;file:///a\x1b\\name\x1b]8;;\x1b\\ \x1b]0;title\x07\x1b[?25l\x1b[2K\x00\n" +
  "10%\r50%\r100%\n" +
  "\x1b[38;5;196ma\x1b[38;2;1;2;3mb\x1b[0mx\b!\tend";

test("colours are kept and other codes are dropped, wherever a read ends", () => {
  for (let cut = 0; cut <= NOISY.length; cut++) {
    const screen = new Screen().write(NOISY.slice(0, cut)).write(NOISY.slice(cut));
    assert.equal(textOf(screen), "green plain\nname \n100%\nab!\tend", `cut at ${cut}`);
    const [[green, plain], , , [indexed, exact]] = screen.lines;
    assert.deepEqual(green.style, { color: PALETTE[2], classes: ["bold"] });
    assert.equal(plain.style, PLAIN);
    assert.deepEqual([indexed.style.color, exact.style.color], ["rgb(255 0 0)", "rgb(1 2 3)"]);
  }
});

test("a sequence that never ends hides only its own line", () => {
  assert.equal(textOf(new Screen().write("a\x1b]0;broken\nb")), "a\nb");
});

test("long output is cut at its start", () => {
  for (const piece of ["x", "line\n", "\n", "\x1b[31ma\x1b[32mb"]) {
    const screen = new Screen().write(`${piece.repeat(600_000)}end`);
    const text = textOf(screen);
    assert(screen.isTruncated && text.endsWith("end") && text.length <= 500_001, piece);
    assert(screen.lines.flat().filter(({ style }) => style !== PLAIN).length <= 20_001);
  }
});

test("YAML quotes whatever it would read as something else", () => {
  const job = {
    command: "echo a: b # c",
    env: { A: "no", B: "1.10", C: "", D: "debian:13" },
    files: { "a.sql": "one\n\n  two\n", b: " indented\n" },
    volumes: [{ name: "data", size: 10 }],
    service: {},
  };
  const expected = `command: "echo a: b # c"
env:
  A: "no"
  B: "1.10"
  C: ""
  D: debian:13
files:
  a.sql: |
    one

      two
  b: " indented\\n"
volumes:
  - name: data
    size: 10
service: {}
`;
  assert.equal(toYaml(job), expected);
});

test("named ports keep their order, even if a name is a number", () => {
  const text = '{"env":{"A":"\\"named_ports\\":{\\"1\\":2}"},"named_ports":{"web":"auto","80":80}}';
  assert.equal(toJson(parseJson(text)), text);
  assert.match(toYaml(parseJson(text)), /named_ports:\n {2}web: auto\n {2}"80": 80\n/);
});
