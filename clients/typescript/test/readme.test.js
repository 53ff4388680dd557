// The programs of the manuals run.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";

import { App, Client } from "quorate";
import { startServer } from "quorate/testing";

import { listen, startClosedServer } from "./server.js";

test("the program for those who come from BullMQ runs", async () => {
  const page = readFileSync(new URL("../../../docs/coming-from-bullmq.md", import.meta.url), "utf8");
  const [, program] = /```js\n([^]*?)```/.exec(page);
  const server = await startClosedServer();
  const ran = spawnSync(process.execPath, ["--input-type=module", "-e", program], { cwd: import.meta.dirname, encoding: "utf8", timeout: 60_000 });
  await server.stop();
  assert.match(ran.stderr, /^worker \S+ started; servers: https:\S+; queues: mail; tasks: send; concurrency: 10\n$/);
  assert.equal(ran.stdout, "sent to a@example.org\n");
});

// Situation: a developer has the token of a real cluster in the environment, and the program has used its real server already.
test("`quorate/testing` starts an open server, and no test reaches another", async (context) => {
  let heard = 0;
  const real = createServer((_, response) => response.end(JSON.stringify({ count: ++heard })));
  context.after(() => real.close().closeAllConnections());
  const addresses = `127.0.0.1:${await listen(real)}`;
  const [used, plain] = [new App({ addresses }), new Client({ addresses, patienceMs: 500 })];
  const [halve, kept] = [used.task("halve", (n) => n / 2), used.client];
  const early = used.worker();
  assert.equal(await kept.count(), 1);
  const token = `q1_${"a".repeat(52)}_${"5e".repeat(24)}`;
  process.env["QUEUE_ACCESS_TOKEN"] = token;
  const app = new App({ patienceMs: 20_000 });
  const double = app.task("double", (n) => n * 2);
  // With this, the server would wait to be added to a cluster.
  process.env["QUEUE_JOIN"] = addresses;
  const server = await startServer().finally(() => delete process.env["QUEUE_JOIN"]);
  try {
    server.run(app.worker());
    assert.equal(await (await double.add(21)).result(), 42);
    assert.equal((await (await fetch(`${server.url}/work/count`)).json()).count, 1);
    server.run(early);
    assert.equal(await (await halve.add(42)).result(), 21);
    for (const client of [kept, plain, new Client({ addresses, accessToken: token })]) assert.equal(await client.count(), 2);
  } finally {
    await server.stop();
  }
  assert.deepEqual([process.env["QUEUE_ACCESS_TOKEN"], process.env["QUEUE_ADDR"]], [token, undefined]);
  await assert.rejects(plain.count());
  assert.equal(heard, 1);
});
