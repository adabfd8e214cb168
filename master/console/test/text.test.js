// The conversions of text that need no browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { PALETTE, PLAIN, Screen } from "../web/lib/ansi.js";
import { withWrittenDurations, written } from "../web/lib/durations.js";
import { parseJson, toJson } from "../web/lib/json.js";
import { MergedLog } from "../web/lib/merged-log.js";
import { periodsOf } from "../web/lib/periods.js";
import { taskName } from "../web/lib/task-names.js";
import { toYaml, withoutVariables } from "../web/lib/yaml.js";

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

test("a search keeps the matches of any amount of output", () => {
  const screen = new Screen("warn").write("a \x1b[31mWA").write(`RN\n${"x\n".repeat(600_000)}`);
  assert.equal(textOf(screen), "a WARN\n");
  assert(!screen.isTruncated);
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

test("text that looks like a variable is escaped in a job file", () => {
  assert.equal(
    withoutVariables(`\${{ var.a }} $\${{var.b}} \${{ github.sha }}`),
    `$\${{ var.a }} $$\${{var.b}} \${{ github.sha }}`,
  );
});

test("named ports keep their order, even if a name is a number", () => {
  const text = '{"env":{"A":"\\"named_ports\\":{\\"1\\":2}"},"named_ports":{"web":"auto","80":80}}';
  assert.equal(toJson(parseJson(text)), text);
  assert.match(toYaml(parseJson(text)), /named_ports:\n {2}web: auto\n {2}"80": 80\n/);
});

test("durations are rewritten exactly, and only in the fields that hold one", () => {
  const texts = ["21600secs", "90061secs", "1500ms", "0secs", "soon"];
  assert.deepEqual(texts.map(written), ["6h", "1d1h1m1s", "1s500ms", "0s", "soon"]);
  const job = (/** @type {string} */ minute) => ({
    time_limit: minute,
    env: { time_limit: "60secs" },
    sidecars: [{ command: "60secs", health: { interval: minute } }],
  });
  assert.deepEqual(withWrittenDurations(job("60secs")), job("1m"));
});

test("only the tasks of jobs are named after their IDs", () => {
  const job = { id: 7, name: "any" };
  const ids = ["web.7.3.2", "api.v1.2.7.0.1", "web.7.3.2.proxy"];
  const names = ids.map((id) => taskName({ id, name: "any", job }));
  assert.deepEqual(names, ["web[3]", "api.v1.2[0]", "web[3] proxy"]);
  assert.equal(taskName({ id: "web.7.3.2", name: "Driver", job: null }), "Driver");
});

/** Returns a function that writes to one of two tasks, and returns their merged log. */
function twoTasks() {
  const [log, screens] = [new MergedLog(), { a: new Screen(), b: new Screen() }];
  return (/** @type {"a" | "b"} */ name, /** @type {string} */ text) => {
    log.take(screens[name].write(text), { text: `${name} `, style: PLAIN }, 2);
    return textOf(log.screen);
  };
}

test("a merged log continues an unfinished line in its place", () => {
  const write = twoTasks();
  write("a", "one\n10%");
  assert.equal(write("b", "two\n"), "a one\na 10%\nb two");
  assert.equal(write("a", "\r100%\n\nthree\n"), "a one\na 100%\nb two\na \na three");
});

test("a burst of one task does not displace the others, and the log stays bounded", () => {
  const write = twoTasks();
  const burst = `${"x".repeat(99)}\n`.repeat(4900);
  write("a", "quiet\n");
  assert.match(write("b", burst), /^a quiet\nb \[earlier output is not shown\]\nb x/);
  for (let count = 0; count < 4; count++) write("b", burst);
  const text = write("a", "end\n");
  assert(text.endsWith("\na end") && text.length < 510_000, String(text.length));
});

test("a time without a leader does not count as led", () => {
  /** @param {number} time_ms @param {Record<string, string>} attributes */
  const event = (time_ms, attributes) => ({ time_ms, attributes });
  const periods = periodsOf([event(0, {}), event(30_000, { leaderless_ms: "20000" })], 35_000);
  const shown = periods.map(({ isLed, lengthMs }) => `${isLed ? "led" : "none"} ${lengthMs}`);
  assert.deepEqual(shown, ["led 10000", "none 20000", "led 5000"]);
});
