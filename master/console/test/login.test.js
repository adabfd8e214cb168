// Logins through a real OpenID Connect provider: the CLI with and without a browser, the console,
// and a CI pipeline. The provider's `ann` is not the local administrator of that name.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { accessibilityProblems, launch, open } from "./browser.js";
import { BINARY, Cluster, eventually, USER } from "./cluster.js";
import { CLIENT_SECRET, Provider } from "./provider.js";
import { see, steps } from "./steps.js";

/** @typedef {import("playwright-core").Page} Page */

const MAX_AGE_MS = 10_000;
const PIPELINE = { aud: "ci", repository: "acme/shop", ref: "refs/heads/main" };
const MANY_GROUPS = Array.from({ length: 500 }, (_, number) => `department-${number}`);
const SERVICE =
  "{name: web, command: echo serving; sleep 905, cpus: 0.1, mem: 32, service: {min_healthy_time: 0s}}";

/** @param {Page} page @param {string} name */
async function signIn(page, name) {
  await page.getByLabel("Account").fill(name);
  await page.getByRole("button", { name: "Sign in" }).click();
}

test("people and pipelines log in through a provider", async (context) => {
  const cluster = new Cluster();
  const provider = new Provider(cluster.directory);
  context.after(() => provider.stop());
  context.after(() => cluster.stop());
  const launched = launch();
  context.after(async () => (await launched).close());
  await provider.listen();
  const { issuer, accounts } = provider;
  const { aud: audience, ...claims } = PIPELINE;
  const client = { issuer, client_id: "caprock", client_secret_file: "client-secret" };
  const settings = {
    ca_file: "company.pem",
    provider: { ...client, max_age: `${MAX_AGE_MS}ms` },
    pipelines: [{ name: "deploy", issuer, audience, claims }],
  };
  cluster.write("client-secret", CLIENT_SECRET);
  cluster.write("oidc.json", JSON.stringify(settings));
  cluster.write("web.yaml", SERVICE);
  // The masters start while the provider does not answer.
  await cluster.start({ masters: "--oidc oidc.json", agents: "--acls acls.json" });
  // The provider refuses HTTPS with a loopback address. Chromium resolves this name itself.
  const consoleUrl = `https://${cluster.gateway.replace("127.0.0.1", "caprock.localhost")}/`;
  provider.serve([consoleUrl]);
  accounts
    .set("ann", ["shop", ...MANY_GROUPS])
    .set("ben", ["shop"])
    .set("cleo", ["shop"]);
  // Its terminals run a script from the directory of the test.
  await eventually(() => cluster.run(`team create shop --users ${USER} --relax all`));
  await cluster.run("team add shop group:shop ci:deploy");

  /** Starts a command of another user. @param {string} name @param {string} words */
  const start = (name, words, variables = {}) => {
    const { cwd, env } = cluster.options;
    const options = { cwd, env: { ...env, HOME: join(cwd, name), ...variables } };
    const done = promisify(execFile)(BINARY, words.split(" "), options);
    const command = { done, output: "", hasExited: false };
    for (const stream of [done.child.stdout, done.child.stderr]) {
      stream?.on("data", (text) => {
        command.output += text;
      });
    }
    done.catch(() => {}).finally(() => Object.assign(command, { hasExited: true }));
    context.after(() => done.child.kill("SIGKILL"));
    return command;
  };
  /** @param {string} name @param {string} words */
  const run = async (name, words, variables = {}) =>
    (await start(name, words, variables).done).stdout;
  /** @param {{output: string}} command @param {RegExp} pattern */
  const printed = (command, pattern) =>
    eventually(async () => command.output.match(pattern)?.[0] ?? assert.fail(command.output));

  /** @type {string[]} */
  const problems = [];
  const browser = await launched;
  const page = await open(browser, `${consoleUrl}#/jobs`, problems);
  const step = steps(context, page, problems);
  /** The last one signs. @returns {Promise<{sha256: string}[]>} */
  const authorities = async () => JSON.parse(await cluster.run("cert list --authorities -o json"));
  const authority = (await authorities()).at(-1)?.sha256;
  const caFile = join(cluster.directory, ".config/caprock/identity/authorities.pem");
  /** @param {string} token @param {string} words */
  const inPipeline = (token, words) =>
    run("ci", words, { CAPROCK_TOKEN: token, CAPROCK_CA_FILE: caFile });

  await step(
    "the CLI logs in without a browser and with one, and so does the console",
    async () => {
      await assert.rejects(run("ann", "login"), /--authority/);
      const withCode = async () => {
        const login = start("ann", `login --authority ${authority}`);
        const phone = await open(browser, await printed(login, /https:\S+(?=\n)/), problems);
        await phone.getByRole("button", { name: "Confirm" }).click();
        await signIn(phone, "ann");
        await printed(login, /logged in as oidc:ann.*your team is 'shop'/s);
      };
      const withBrowser = async () => {
        const login = start("ben", `login --browser --ca-file ${caFile}`);
        const url = await printed(login, /https:\S+(?=\n)/);
        const callback = new URL(url).searchParams.get("redirect_uri");
        assert.equal((await fetch(`${callback}?state=other&code=other`)).status, 400);
        await signIn(await open(browser, url, problems), "ben");
        await printed(login, /logged in as oidc:ben/);
      };
      const inConsole = async () => {
        const button = page.getByRole("button", { name: "Log in with single sign-on" });
        await button.waitFor();
        assert.deepEqual(await accessibilityProblems(page), []);
        await button.click();
        await signIn(page, "cleo");
        await see(page, "oidc:cleo");
        assert.equal(page.url(), `${consoleUrl}#/jobs`);
      };
      await Promise.all([withCode(), withBrowser(), inConsole()]);
    },
  );

  await step("a person without a team is told whom to ask, and gets in once added", async () => {
    accounts.set("gus", []);
    const stranger = await open(browser, consoleUrl, problems);
    await stranger.getByRole("button", { name: "Log in with single sign-on" }).click();
    await signIn(stranger, "gus");
    await see(stranger, "You have no access to this cluster");
    await see(stranger, "caprock team add TEAM oidc:gus");
    assert.doesNotMatch(await stranger.locator("body").innerText(), /unavailable/);
    await cluster.run("team add shop oidc:gus");
    await stranger.getByLabel("Selected team").waitFor();
    await stranger.close();
  });

  await step("a pipeline deploys with its own token, and no other token does", async () => {
    await inPipeline(provider.token(PIPELINE), "job submit web.yaml --wait");
    for (const [change, reason] of /** @type {const} */ ([
      [{ ref: "refs/heads/other" }, /no pipeline .* matches/],
      [{ aud: "other" }, /another audience/],
      [{ iss: "https://127.0.0.1:1" }, /does not list the issuer/],
      [{ exp: 1 }, /has expired/],
    ])) {
      const token = provider.token({ ...PIPELINE, ...change });
      await assert.rejects(inPipeline(token, "job list"), reason);
    }
    await see(page, /^web(@shop)?$/);
  });

  /** @type {ReturnType<typeof start>[]} */
  const streams = [];
  let opened = 0;
  await step("a group gives the rights of its team on every path, and no others", async () => {
    const { attempts } = JSON.parse(await run("ben", "job status web -o json"));
    const [task] = JSON.parse(await run("ben", "task list -o json"));
    assert.ok(task, JSON.stringify(attempts));
    cluster.write("stay", "echo inside; sleep 906");
    const exec = `task exec ${task.id} -- sh ${join(cluster.directory, "stay")}`;
    streams.push(start("ben", exec), start("ann", exec, { CAPROCK_MASTERS: cluster.gateway }));
    opened = Date.now();
    await Promise.all(streams.map((stream) => printed(stream, /inside/)));
    for (const address of [...cluster.masters, cluster.gateway]) {
      assert.match(await run("ben", `job logs web --masters ${address}`), /serving/);
    }
    await assert.rejects(run("ann", "team create blog"), /'oidc:ann' is not authorized/);
    await assert.rejects(run("ann", "token list"), /'oidc:ann' is not authorized/);
    await assert.rejects(run("nobody", `job list --ca-file ${caFile}`), /not logged in/);
    await eventually(async () => {
      const audit = await cluster.run("cluster audit");
      for (const name of ["ci:deploy", "oidc:ann", "oidc:ben"])
        assert.ok(audit.includes(name), name);
    });
  });

  await step("a printed token works, and that of a revoked person does not", async () => {
    const token = (await run("ann", "token print")).trim();
    assert.match(await inPipeline(token, "whoami"), /oidc:ann.*shop \(submitter\)/s);
    const eve = provider.token({ aud: "caprock", email: "eve", groups: ["shop"] });
    await inPipeline(eve, "job list");
    await cluster.run("user revoke oidc:eve");
    await assert.rejects(inPipeline(eve, "job list"), /has revoked/);
  });

  await step("a group can administer the cluster", async () => {
    const acls = JSON.parse(readFileSync(join(cluster.directory, "acls.json"), "utf8"));
    acls.role_bindings[0].principals.push("group:platform");
    cluster.write("acls.json", JSON.stringify(acls));
    for (const id of [1, 2, 3]) cluster.processes.get(`master-${id}`)?.kill("SIGHUP");
    const token = () => provider.token({ aud: "caprock", email: "dora", groups: ["platform"] });
    await eventually(() => inPipeline(token(), "token list"));
    await eventually(() => inPipeline(token(), "quorum status"));
  });

  await step("terminals outlive their first token and its key", async () => {
    provider.rotateKey();
    // Each master fetches the key when it first sees it.
    for (const address of cluster.masters) {
      await inPipeline(provider.token(PIPELINE), `job list --masters ${address}`);
    }
    await eventually(async () => {
      await Promise.all([1, 2, 3].map(() => run("ann", "job list")));
      assert.ok(Date.now() > opened + MAX_AGE_MS + 1000);
    });
    for (const stream of streams) assert.ok(!stream.hasExited, stream.output);
    await see(page, "oidc:cleo");
  });

  await step("removal from a group or from the provider ends access and terminals", async () => {
    accounts.set("ann", MANY_GROUPS);
    accounts.delete("ben");
    accounts.delete("cleo");
    const haveExited = async () => assert.ok(streams.every((stream) => stream.hasExited));
    await eventually(haveExited, 2 * MAX_AGE_MS);
    await assert.rejects(run("ben", "job list"), /no longer valid; run `caprock login`/);
    assert.doesNotMatch(await run("ann", "job list"), /web/);
    await see(page, "Your session has expired");
  });

  await step("a login outlasts the retirement of the CA with which it has started", async () => {
    accounts.set("finn", ["shop"]);
    const login = start("finn", `login --browser --authority ${authority}`);
    const form = await open(browser, await printed(login, /https:\S+(?=\n)/), problems);
    await cluster.run("cert rotate-ca --yes");
    await eventually(async () => {
      await cluster.run("login --data-dir master-1 --name operator");
      assert.equal((await authorities()).length, 1);
    });
    await signIn(form, "finn");
    await printed(login, /logged in as oidc:finn/);
    assert.match(await run("finn", `job list --masters ${cluster.gateway}`), /web/);
  });

  await step("tokens and certificates work after the provider and the leader fail", async () => {
    provider.isDown = true;
    const [{ leader_id: leader }] = JSON.parse(await cluster.run("quorum status -o json"));
    assert.ok(cluster.processes.has(`master-${leader}`));
    await cluster.kill(`master-${leader}`);
    await eventually(() => cluster.run("team create blog"));
    await eventually(() => inPipeline(provider.token(PIPELINE), "job cancel web"));
    await assert.rejects(run("eve", `login --ca-file ${caFile} --timeout 1secs`), /cannot reach/);
  });
});
