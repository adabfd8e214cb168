// Three masters, a gateway and two agents with `--tls require`, passwords and ACLs.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir, userInfo } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export const DEADLINE_MS = 60_000;
export const USER = userInfo().username;

export const BINARY = process.env.CAPROCK ?? "caprock";
/** Keeps a busy machine from causing an election, and saves the CPU time of most heartbeats. */
const LASTING_LEADER =
  "--heartbeat-interval 200ms --election-timeout-min 2secs --election-timeout-max 4secs";
const PRINCIPALS = ["ann", "bob", "vic", "sam", "bea"];
const CREDENTIALS = PRINCIPALS.map((name) => `${name} secret-of-${name}\n`).join("");
const ACLS = {
  permissive: false,
  role_bindings: [
    { role: "admin", principals: ["ann", "operator"] },
    { role: "submitter", principals: ["bob"], users: ["nobody-else"] },
    { role: "viewer", principals: ["vic"] },
  ],
};

/**
 * Repeats a check until it succeeds.
 * @template T
 * @param {() => Promise<T>} check
 * @param {number} [timeoutMs]
 */
export async function eventually(check, timeoutMs = DEADLINE_MS) {
  const deadline = Date.now() + timeoutMs;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(100);
    }
  }
}

/** @param {number} count */
async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `127.0.0.1:${Object(server.address()).port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

export class Cluster {
  directory = mkdtempSync(join(tmpdir(), "caprock-console-"));
  /** @type {string[]} */
  masters = [];
  gateway = "";
  /** By name. @type {Map<string, import("node:child_process").ChildProcess>} */
  processes = new Map();
  /** The arguments of each process, by name. @type {Map<string, string>} */
  commands = new Map();
  /** The flags that all masters share. */
  masterFlags = "";

  get options() {
    const { directory } = this;
    const env = { PATH: process.env.PATH, HOME: directory, CAPROCK_MASTERS: this.masters.join() };
    return { cwd: directory, env };
  }

  /** Runs a command as the operator. @param {string} words */
  async run(words) {
    return (await promisify(execFile)(BINARY, words.split(" "), this.options)).stdout;
  }

  /** Starts a process whose errors go to NAME.log. @param {string} name @param {string} words */
  spawn(name, words) {
    const log = openSync(join(this.directory, `${name}.log`), "a");
    const child = spawn(BINARY, words.split(" "), {
      ...this.options,
      stdio: ["ignore", "pipe", log],
    });
    this.processes.set(name, child);
    this.commands.set(name, words);
    return child;
  }

  /** Starts a process again after `kill`. @param {string} name */
  restart(name) {
    const words = this.commands.get(name);
    if (!words) throw new Error(`${name} has never been started`);
    this.spawn(name, words);
  }

  /** @param {string} name @param {string} text */
  write(name, text) {
    writeFileSync(join(this.directory, name), text, { mode: 0o600 });
  }

  /** Takes further flags. The console has to work on followers that redirect other clients. */
  async start({ masters = "--follower-mode redirect", agents = "", timers = LASTING_LEADER } = {}) {
    const addresses = await freeAddresses(6);
    this.masters = addresses.slice(0, 3);
    this.gateway = addresses[3];
    this.write("credentials", CREDENTIALS);
    this.write("acls.json", JSON.stringify(ACLS));
    this.write("master.token", await this.run("token create --new-cluster"));
    const start = (/** @type {string[]} */ ...[role, name, address, flags]) =>
      this.spawn(
        name,
        `${role} --listen ${address} --tls require --join-token-file ${role}.token ${flags}`,
      );
    const quorum = this.masters.map((address, index) => `${index + 1}=${address}`).join();
    const access = "--credentials credentials --acls acls.json";
    this.masterFlags = `${access} ${masters} --cluster shop-test ${timers}`.trim();
    for (const [index, address] of this.masters.entries()) {
      const name = `master-${index + 1}`;
      const own = `--id ${index + 1} --quorum ${quorum} --data-dir ${name}`;
      start("master", name, address, `${own} ${this.masterFlags}`);
    }
    await eventually(() => this.run("login --data-dir master-1 --name operator"));
    for (const role of ["agent", "gateway"]) {
      this.write(
        `${role}.token`,
        await eventually(() => this.run(`token create --role ${role} --uses 2`)),
      );
    }
    start("gateway", "gateway", this.gateway, "--data-dir gateway");
    for (const [index, name] of ["node-a", "node-b"].entries()) {
      const flags = `--hostname ${name} --work-dir ${join(this.directory, name)} --resources cpus:4;mem:4096`;
      // By default, a disk that is 90% full would lose the sandboxes whose logs the tests read.
      start("agent", name, addresses[4 + index], `${flags} --gc-disk-headroom 0 ${agents}`.trim());
    }
  }

  /** Adds a spare, which becomes member 4. */
  async addSpare() {
    const [address] = await freeAddresses(1);
    this.write("spare.token", await eventually(() => this.run("token create --spare")));
    const joining = `--join ${this.masters[0]} --join-token-file spare.token`;
    const own = `--listen ${address} --tls require --data-dir master-4`;
    this.spawn("master-4", `master ${own} ${joining} ${this.masterFlags}`);
  }

  /** Starts a framework whose task waits for ever. @param {number} member it connects there */
  startFramework(member) {
    const flags = `--quiet --user ${USER} --masters ${this.masters[member - 1]}`;
    // A space would split the argument.
    this.spawn("framework", `task run ${flags} --command sleep\tinfinity`);
  }

  /** @returns {Promise<number>} */
  leader() {
    return eventually(async () => {
      /** @type {{member_id: number, role: string}[]} */
      const members = JSON.parse(await this.run("quorum status -o json"));
      const leader = members.find(({ role }) => role === "leader");
      if (!leader) throw new Error("no member leads");
      return leader.member_id;
    });
  }

  /** Starts `caprock ui`, and returns its login link. @param {string} [flags] */
  async startUi(flags = "") {
    const { stdout } = this.spawn("ui", `ui --no-open ${flags}`.trim());
    if (!stdout) throw new Error("caprock ui has no standard output");
    const signal = AbortSignal.timeout(DEADLINE_MS);
    return String(await once(stdout, "data", { signal })).trim();
  }

  /** @param {string} name @param {NodeJS.Signals} signal */
  async kill(name, signal = "SIGKILL") {
    const child = this.processes.get(name);
    this.processes.delete(name);
    if (!child || child.exitCode !== null || child.signalCode !== null) return;
    const timer = setTimeout(() => child.kill("SIGKILL"), 10_000);
    child.kill(signal);
    await once(child, "exit");
    clearTimeout(timer);
  }

  async stop() {
    // SIGUSR1 makes an agent kill its tasks before it exits.
    const stop = (/** @type {string} */ name) =>
      this.kill(name, name.startsWith("node") ? "SIGUSR1" : "SIGKILL");
    await Promise.all([...this.processes.keys()].map(stop));
    if (process.env.CAPROCK_TEST_KEEP) console.log(`The logs are in ${this.directory}`);
    else rmSync(this.directory, { recursive: true, force: true, maxRetries: 5 });
  }
}
