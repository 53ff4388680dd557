// When the output of jobs is sent, on a fake clock.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";
import { fileURLToPath } from "node:url";

import { buildSync } from "esbuild";

const source = fileURLToPath(new URL("../src/output-sender.ts", import.meta.url));
const [bundle] = buildSync({ entryPoints: [source], bundle: true, format: "esm", write: false }).outputFiles;
const { OutputSender } = await import(`data:text/javascript,${encodeURIComponent(bundle.text)}`);

test("an end wakes the sender, and later ends share a request", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  t.mock.method(performance, "now", () => Date.now());
  const requests = [];
  const post = async (body) => {
    const { items } = JSON.parse(body);
    requests.push(items.map((item) => item.work_id));
    return { status: 200, body: JSON.stringify({ items: items.map(() => ({ status: "stored" })) }) };
  };
  const sender = new OutputSender({ post, isHeld: () => true, mask: (text) => text });
  const runJob = async (id, token) => {
    sender.write(id, token, "line\n", 0);
    await settle();
    sender.end(token);
    await settle();
  };

  await runJob("a", 1);
  assert.deepEqual(requests, [["a"]]);

  await runJob("b", 2);
  await runJob("c", 3);
  assert.deepEqual(requests, [["a"]]);

  t.mock.timers.tick(10);
  await settle();
  assert.deepEqual(requests, [["a"], ["b", "c"]]);
});
