// Runs a job with a client that is generated from the OpenAPI description of the master at argv[2].

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { userInfo } from "node:os";
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

type Schemas = components["schemas"];

const api = createClient<paths>({
  baseUrl: process.argv[2],
  headers: { Accept: "application/json, application/problem+json" },
});
const signal = AbortSignal.timeout(60_000);

async function submit(job: Schemas["JobInput"], key: string): Promise<number> {
  const params = { header: { "Idempotency-Key": key } };
  const { data, error } = await api.POST("/jobs", { body: job, params, signal });
  assert(data?.ids[0] !== undefined, JSON.stringify(error));
  return data.ids[0];
}

async function finished(id: number): Promise<Schemas["JobStatus"]> {
  let tag: string | undefined;
  for (;;) {
    const params = { path: { job: `${id}` }, query: { wait: 30 }, header: { "If-None-Match": tag } };
    const { data, error, response } = await api.GET("/jobs/{job}", { params, signal });
    if (response.status === 304) continue;
    assert(data, JSON.stringify(error));
    if (data.ended_at !== undefined) return data;
    tag = response.headers.get("ETag") ?? undefined;
  }
}

const command = ["sh", "-c", "echo hello; exit 75"];
const job = { name: "step", command, user: userInfo().username, labels: { run: "1" } };
const key = randomUUID();
const id = await submit(job, key);
assert.equal(await submit(job, key), id);

const status = await finished(id);
const code: number | undefined = status.runs[0]?.exit_code;
assert.deepEqual([status.state, code], ["failed", 75]);

const log = await api.GET("/jobs/{job}/logs", { params: { path: { job: "step" } }, signal });
assert.match(log.data?.text ?? JSON.stringify(log.error), /^hello$/m);

const list = await api.GET("/jobs", {
  params: { query: { all: false, state: ["failed", "cancelled"], label: ["run=1"] } },
  signal,
});
assert.deepEqual(list.data?.map((it) => it.id), [id]);

// @ts-expect-error: the types reject a field that does not exist.
const unknown: Schemas["JobInput"] = { name: "a", command: "true", memory: 1 };
const { error } = await api.POST("/jobs", { body: unknown, signal });
assert.equal(typeof error === "object" && error.code, "invalid_job");

console.log(`job ${id} exited with ${code}`);
