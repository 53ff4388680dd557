// Atomic batches, the order of concurrent adds, lists of jobs, and queues.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { after, before, test } from "node:test";

import { Client } from "quorate";

import { startClosedServer } from "./server.js";

let [server, client] = [];

before(async () => {
  server = await startClosedServer();
  client = new Client({ patienceMs: 20_000 });
});

after(() => server.stop());

test("a batch adds all of its jobs or none", async () => {
  const jobs = [{ id: "sum", dependsOn: ["part"] }, { id: "part", payload: 1 }];
  await assert.rejects(client.addBatch([...jobs, { dependsOn: ["unknown"] }]), { code: "invalid_argument" });
  assert.equal(await client.get("part"), undefined);
  for (const isRepeat of [false, true]) {
    assert.deepEqual((await client.addBatch(jobs)).map(({ id, isDuplicate }) => [id, isDuplicate]), [["sum", isRepeat], ["part", isRepeat]]);
  }
  assert.deepEqual(await client.addBatch([]), []);
});

test("concurrent adds don't overtake their dependencies", async () => {
  const ways = [(job) => client.add(0, job), (job) => new Client().add(0, job), (job) => client.addBatch([job])];
  for (const [way, add] of ways.entries()) {
    const ids = Array.from({ length: 130 }, (_, n) => `part-${way}-${n}`);
    const parts = ids.map((id) => client.add("x".repeat(2000), { id }));
    await Promise.all([...parts, add({ id: `sum-${way}`, dependsOn: ids }), client.add(0, { dependsOn: [`sum-${way}`] })]);
  }
  const ends = await Promise.allSettled([client.add(0, { id: "bad", priority: 101 }), client.add(0, { dependsOn: ["bad"] }), client.add(0)]);
  assert.deepEqual(ends.map(({ status }) => status), ["rejected", "rejected", "fulfilled"]);
});

test("automatic batches have about 256 KiB, unless their jobs are related", async (context) => {
  const counts = [];
  const mock = createServer(async (request, response) => {
    const { items } = await json(request);
    counts.push(items.length);
    response.setHeader("content-type", "application/json").end(JSON.stringify({ items: items.map(() => ({})) }));
  }).listen(0, "127.0.0.1");
  context.after(() => { mock.close().closeAllConnections(); });
  await once(mock, "listening");
  const sender = new Client({ addresses: `http://127.0.0.1:${mock.address().port}`, accessToken: "mock" });
  const payloads = Array(14).fill("x".repeat(50_000));
  for (const [last, expected] of [[{}, [5, 5, 5]], [{ group: "g" }, [15]], [{ unique: "u" }, [15]], [{ dependsOn: ["a"] }, [15]]]) {
    await Promise.all([sender.addAll(payloads), sender.add(payloads[0], last)]);
    assert.deepEqual(counts.splice(0), expected);
  }
  await sender.addBatch([...payloads, ...payloads].map((payload) => ({ payload })));
  assert.deepEqual(counts, [28]);
});

test("a list follows its pages", async () => {
  await client.addBatch(Array.from({ length: 1000 }, (_, payload) => ({ payload, queue: "listed" })));
  await client.add(1000, { queue: "listed" });
  const list = async (options) => {
    const payloads = [];
    for await (const job of client.list({ queue: "listed" }, options)) payloads.push(job.payload);
    return payloads;
  };
  assert.deepEqual([await list(), await list({ order: "newest", limit: 2 })], [[...Array(1001).keys()], [1000, 999]]);
});

test("a queue can be paused, configured and shown before its first job", async () => {
  assert.equal(await client.queue("new"), undefined);
  await client.pauseQueue("new");
  const { paused, maxLeased } = await client.setQueue("new", { maxLeased: 2 });
  assert.deepEqual([paused, maxLeased], [true, 2]);
  await client.resumeQueue("new");
  await client.setQueue("new", { maxLeased: null });
  await client.add(1, { queue: "new" });
  for (const queue of [await client.queue("new"), (await client.queues()).find(({ name }) => name === "new")]) {
    assert.deepEqual([queue.paused, queue.maxLeased, queue.counts], [false, null, { pending: 1 }]);
  }
});
