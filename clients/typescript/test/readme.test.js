// The programs of the manuals run.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { App } from "quorate";
import { startServer } from "quorate/testing";

import { startClosedServer } from "./server.js";

test("the program for those who come from BullMQ runs", async () => {
  const page = readFileSync(new URL("../../../docs/coming-from-bullmq.md", import.meta.url), "utf8");
  const [, program] = /```js\n([^]*?)```/.exec(page);
  const server = await startClosedServer();
  const ran = spawnSync(process.execPath, ["--input-type=module", "-e", program], { cwd: import.meta.dirname, encoding: "utf8", timeout: 20_000 });
  await server.stop();
  assert.deepEqual([ran.stderr, ran.stdout], ["", "sent to a@example.org\n"]);
});

// Situation: a developer has the token of a real cluster in the environment. Claim: the open server for tests works all the same.
test("`quorate/testing` starts an open server", async () => {
  const token = `q1_${"a".repeat(52)}_${"5e".repeat(24)}`;
  process.env["QUEUE_ACCESS_TOKEN"] = token;
  const app = new App({ patienceMs: 20_000 });
  const double = app.task("double", (n) => n * 2);
  const server = await startServer();
  try {
    server.run(app.worker());
    assert.equal(await (await double.add(21)).result(), 42);
    assert.equal((await (await fetch(`${server.url}/work/count`)).json()).count, 1);
  } finally {
    await server.stop();
  }
  assert.deepEqual([process.env["QUEUE_ACCESS_TOKEN"], process.env["QUEUE_ADDR"]], [token, undefined]);
});
