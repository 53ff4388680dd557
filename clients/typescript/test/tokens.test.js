// Access tokens: how they are given, replaced and kept secret.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { inspect } from "node:util";

import { App, Client, Worker } from "quorate";

import { listen, startHeartbeater, until, withEnvironment } from "./server.js";
import { client, server, shareServer } from "./shared.js";

shareServer(() => ({ patienceMs: 20_000 }));

const fromFile = (file) => ({ QUEUE_ACCESS_TOKEN: "", QUEUE_ACCESS_TOKEN_FILE: file });
const clientOf = (file) => withEnvironment(fromFile(file), () => new Client({ patienceMs: 20_000 }));

function write(name, text) {
  writeFileSync(join(server.folder, name), text);
  return join(server.folder, name);
}

test("whitespace around a token is ignored", async () => {
  const [spaced, patienceMs] = [` ${server.token}\r\n`, 20_000];
  await new Client({ accessToken: spaced, patienceMs }).count();
  await withEnvironment({ QUEUE_ACCESS_TOKEN: spaced }, () => new Client({ patienceMs })).count();
  await clientOf(write("spaced", `\uFEFF${spaced}`)).count();
  assert.throws(() => clientOf(write("empty", "\n")), /QUEUE_ACCESS_TOKEN_FILE: .*empty must contain only an access token/);
  assert.throws(() => clientOf(join(server.folder, "missing")), /QUEUE_ACCESS_TOKEN_FILE: .*missing can't be read \(ENOENT\)/);
});

// Situation: the worker has a job, and waits for another. So the revocation cuts a call of each of its two threads.
test("replacing a token costs no job and no worker", async () => {
  const [old, fresh] = await Promise.all([server.createToken("old"), server.createToken("fresh")]);
  const own = clientOf(write("replaced", `${old}\n`));
  await startHeartbeater(own);
  const [leaseMs, runs] = [3000, []];
  const work = async (job) => {
    if (runs.push(job.payload) > 1) return;
    job.progress("begun");
    await until("the heartbeater has this job", async () => (await client.get(job.id)).raw.progress);
    write("replaced", `${fresh}\n`);
    await server.queue("token", "revoke", "old");
    await pause(leaseMs * 1.25);
  };
  const warnings = [];
  const worker = new Worker("replaced", work, { client: own, concurrency: 2, leaseMs, onWarning: (told) => warnings.push(told) });
  const running = worker.run();
  try {
    for (const payload of ["long", "next"]) {
      const { state, attempt, raw } = await (await client.add(payload, { queue: "replaced" })).wait({ timeoutMs: 30_000 });
      assert.deepEqual([state, attempt], ["completed", 1], JSON.stringify(raw));
    }
  } finally {
    worker.stop();
    await running;
    await own.close();
  }
  assert.deepEqual([runs, warnings], [["long", "next"], []]);
});

// Situation: a token's name is used again, so the old token is revoked first. A claim is refused before the file has the new one.
test("a worker waits for the new token in its file", async () => {
  const own = clientOf(write("renewed", await server.createToken("renewed")));
  const warnings = [];
  const work = async ({ payload }) => {
    if (payload !== "first") return;
    await server.queue("token", "revoke", "renewed");
    await until("a claim is refused", () => warnings.some((told) => /revoked/.test(told)));
    write("renewed", await server.createToken("renewed"));
  };
  const worker = new Worker("renewed", work, { client: own, concurrency: 2, onWarning: (told) => warnings.push(told) });
  const running = worker.run();
  try {
    for (const payload of ["first", "next"]) {
      const { state, attempt } = await Promise.race([running, (await client.add(payload, { queue: "renewed" })).wait({ timeoutMs: 30_000 })]);
      assert.deepEqual([state, attempt], ["completed", 1]);
    }
  } finally {
    worker.stop();
    await running.finally(() => own.close());
  }
});

test("a token with a new pin is read from its file, too", async () => {
  const own = clientOf(write("repinned", server.token.replace(/_[^_]+_/, `_${"a".repeat(52)}_`)));
  write("repinned", "");
  await assert.rejects(own.count(), /the token is from an earlier cluster key/);
  write("repinned", server.token);
  await own.count();
});

for (const isBusy of [false, true]) {
  test(`${isBusy ? "a busy" : "an idle"} worker ends when its only token is revoked`, { timeout: 60_000 }, async () => {
    const queue = isBusy ? "busy" : "idle";
    const token = await server.createToken(queue);
    // The lease is longer than the test, so the worker must not wait for its end.
    const job = await client.add(1, { queue, leaseMs: 600_000 });
    const work = isBusy ? `() => new Promise((resolve) => process.stdin.resume().once("end", resolve))` : "() => 1";
    const words = ["--input-type=module", "-e", `import { Worker } from "quorate"; await new Worker("${queue}", ${work}).run();`];
    const options = { cwd: import.meta.dirname, env: { ...process.env, ...fromFile(write(queue, token)) }, timeout: 50_000 };
    let child;
    const ended = new Promise((resolve) => { child = execFile(process.execPath, words, options, (_, __, stderr) => resolve(stderr)); });
    await until("the worker has the job", async () => {
      const { state, attempt } = await client.get(job.id);
      return isBusy ? attempt === 1 : state === "completed";
    });
    await server.queue("token", "revoke", queue);
    child.stdin.end();
    const stderr = await ended;
    assert.equal(child.exitCode, 1, stderr);
    assert.match(stderr, /ApiError: .*revoked/);
    assert.ok(!stderr.includes(token.slice(-20)));
    assert.notEqual((await client.get(job.id)).state, "failed");
  });
}

/** Checks that nothing that a program may print of a value has this secret. */
function assertHides(value, secret) {
  const texts = [inspect(value, { depth: Infinity, showHidden: true }), JSON.stringify(value), String(value)];
  for (const text of texts) assert.ok(!text.includes(secret.slice(-16)), text);
}

test("a token or key in the wrong setting isn't printed", () => {
  const key = readFileSync(join(server.folder, "cluster.key"), "utf8");
  const refuses = (make, secret) => assert.throws(make, (error) => {
    assertHides(error, secret.trim());
    return error instanceof TypeError;
  });
  for (const secret of [server.token, `${server.token}\n`, key, /^[0-9a-f]{64}$/m.exec(key)[0]]) {
    refuses(() => clientOf(secret), secret);
    refuses(() => new Client({ caFile: secret }), secret);
    refuses(() => new Client({ accessToken: `Bearer ${secret}` }), secret);
  }
  const word = "token-of-an-access-file";
  refuses(() => clientOf(word), word);
  refuses(() => new Client({ addresses: server.token }), server.token);
  for (const addresses of [`http://me:${word}@127.0.0.1`, `127.0.0.1/?key=${word}`]) refuses(() => new Client({ addresses }), word);
});

test("objects, errors and jobs don't show the token", async () => {
  const app = new App({ accessToken: server.token });
  const added = await client.add(1, { queue: "shows", maxAttempts: 1 });
  const [job] = await client.claim({ queues: ["shows"] });
  for (const value of [client, app, app.client, added, job, new Worker("shows", () => 1, { client })]) assertHides(value, server.token);
  const thrown = new Error(`no: ${server.token}`, { cause: new Error(server.token.slice(-48)) });
  await assert.rejects(job.do(() => { throw thrown; }));
  const { error } = await added.wait();
  assert.match(error, /^Error: no: q1_\w{52}_\*\*\*\n.*Caused by Error: \*\*\*\n/s);
  await client.add(1, { queue: "shows", id: "result" });
  await (await client.claim({ queues: ["shows"] }))[0].complete(server.token);
  assert.equal((await client.get("result")).result, server.token, "a result stays as it is");
});

test("a proxy's page that repeats the token is masked", async (context) => {
  const proxy = createServer((request, response) => response.writeHead(400).end(`refused ${request.headers.authorization}`));
  context.after(() => proxy.close().closeAllConnections());
  const behind = new Client({ addresses: `127.0.0.1:${await listen(proxy)}`, accessToken: "token-of-an-access-file" });
  await assert.rejects(behind.count(), /refused Bearer \*\*\*$/);
});

test("the tests notice a token that was sent unencrypted", async () => {
  const headers = { authorization: `Bearer ${await server.createToken("careless")}` };
  await fetch(`${server.url}/work/count`, { headers });
  await until("the token is marked", async () => (await server.exposed()).some(({ name }) => name === "careless"));
  await server.queue("token", "revoke", "careless");
});
