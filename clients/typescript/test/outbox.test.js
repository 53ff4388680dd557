// Transactional enqueue with node-postgres, a real PostgreSQL and the relay.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chownSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { after, before, describe, test } from "node:test";

import { trace } from "@opentelemetry/api";
import pg from "pg";
import { App } from "quorate";
import { instrument } from "quorate/otel";

import { registerSdk } from "./otel-sdk.js";
import { QUEUE_BIN, startClosedServer, until } from "./server.js";

// Debian keeps the server's programs off the PATH.
const DEBIAN = "/usr/lib/postgresql";
const folders = [...process.env["PATH"].split(delimiter), ...(existsSync(DEBIAN) ? readdirSync(DEBIAN).map((it) => join(DEBIAN, it, "bin")) : [])];
const programs = folders.find((folder) => existsSync(join(folder, "initdb")));

const app = new App();
const send = app.task("send", ({ to }) => `sent to ${to}`, { queue: "mail" });

describe("with PostgreSQL", { skip: programs === undefined && "PostgreSQL is not installed" }, () => {
  let [server, folder, postgres, relay, pool, client] = [];
  const drained = () => until("the outbox is empty", async () => (await pool.query("SELECT FROM quorate_outbox")).rowCount === 0);

  before(async () => {
    server = await startClosedServer();
    folder = mkdtempSync(join(tmpdir(), "quorate-postgres-"));
    // PostgreSQL refuses to run as root.
    const how = { cwd: folder, env: { PGDATA: "data" }, stdio: "ignore", ...(process.getuid() === 0 && { uid: 65_534, gid: 65_534 }) };
    chownSync(folder, how.uid ?? -1, -1);
    execFileSync(join(programs, "initdb"), ["--no-sync", "--auth=trust", "--username=tests", "--encoding=UTF8"], how);
    postgres = spawn(join(programs, "postgres"), ["-F", "-h", "", "-k", folder], how);
    const connectionString = `postgresql://tests@/postgres?host=${folder}&port=5432`;
    pool = new pg.Pool({ connectionString });
    client = await until("PostgreSQL is ready", () => pool.connect().catch(() => false));
    await client.query(`${await server.queue("outbox", "schema")} CREATE TABLE users (email text UNIQUE DEFERRABLE INITIALLY DEFERRED)`);
    relay = spawn(QUEUE_BIN, ["outbox", "relay", "--database", connectionString], { stdio: "inherit" });
  });

  after(async () => {
    relay?.kill("SIGKILL");
    client?.release();
    await pool?.end();
    if (postgres?.kill("SIGTERM")) await once(postgres, "exit");
    rmSync(folder, { recursive: true });
    await server.stop();
  });

  test("the manual's program adds its job only if it commits", async () => {
    const [, source] = /```ts\n(.*?)```/s.exec(readFileSync(new URL("../../../docs/outbox.md", import.meta.url), "utf8"));
    const { default: signUp } = await import(`data:text/javascript,${encodeURIComponent(`export default async (pool, send, to) => {${source}}`)}`);
    await signUp(pool, send, "ann");
    await assert.rejects(signUp(pool, send, "ann"), /duplicate key/);
    await drained();
    await app.run({ burst: true });
    const { result, raw } = await app.client.get(await server.queue("list", "--state", "completed"));
    assert.deepEqual([result, raw.priority], ["sent to ann", 80]);
  });

  test("both calls keep the payload and the trace", async () => {
    registerSdk();
    instrument(app);
    const input = { to: "é\0'\\$1" };
    await trace.getTracer("test").startActiveSpan("request", async (span) => {
      const { rows } = await client.query("INSERT INTO quorate_outbox (job) VALUES ($1::text::json) RETURNING id", [send.outboxJson(input)]);
      const ids = [rows[0].id, await send.addInTransaction(client, input, { dependsOn: [rows[0].id], retryForMs: 60_000 })];
      await drained();
      for (const { payload, tags } of await Promise.all(ids.map((id) => app.client.get(id)))) {
        assert.deepEqual([payload, tags.traceparent.split("-")[1]], [input, span.spanContext().traceId]);
      }
    });
  });

  test("a pool, a missing client and an invalid job are rejected", async () => {
    await assert.rejects(send.addInTransaction(pool, { to: "a" }), /pool\.connect/);
    await assert.rejects(send.addInTransaction({ to: "a" }), /first argument/);
    await assert.rejects(send.addInTransaction(client, { to: "a" }, { priority: 101 }), /priority/);
    assert.throws(() => send.outboxJson({ to: "a".repeat(1 << 20) }), /1 MiB/);
  });
});

test("inline runs the task without a database", () =>
  app.inline(async () => {
    assert.equal((await app.client.get(await send.addInTransaction(undefined, { to: "bob" }))).result, "sent to bob");
  }));

test("shared cases get the server's verdicts", () => {
  const camel = (fields) => Object.fromEntries(Object.entries(fields).map(([name, value]) => [name.replace(/_(.)/g, (_, it) => it.toUpperCase()), value]));
  for (const line of readFileSync(new URL("../../conformance/jobs.txt", import.meta.url), "utf8").trim().split("\n").slice(2)) {
    const fields = JSON.parse(`{${line.slice(8).replace(/<(.*?)\*(\d+)>/g, (_, text, count) => text.repeat(count))}}`);
    const { payload = 0, workId: id, workType: type = "t", runAtMs: runAt, backoff, ...options } = camel(fields);
    const write = () => JSON.parse(new App().task(type, () => {}).outboxJson(payload, { id, runAt, backoff: backoff && camel(backoff), ...options }));
    if (line.startsWith("valid")) assert.deepEqual({ ...write(), ...fields }, write(), line);
    else if (fields.tags?.baggage) assert.equal(write().tags?.baggage, undefined);
    else assert.throws(write, Error, line);
  }
  for (const delayMs of ["2160m", "35h  60m", "1.5 days", "p1dt12h", "1 day 12:00:00", "129600000000µs", "+36h"]) assert.equal(JSON.parse(send.outboxJson({}, { delayMs })).delay_ms, 129_600_000);
  assert.equal(JSON.parse(send.outboxJson({}, { delayMs: "1.005s" })).delay_ms, 1005);
  assert.throws(() => send.outboxJson({}, { id: "own", dependsOn: ["own"] }), /dependsOn/);
});
