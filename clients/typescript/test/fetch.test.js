// The build for browsers, with a mock of `fetch`.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";

import { Added, Client } from "../dist/index.js";

const addresses = "127.0.0.1:1";

test("a mock's headers may be a plain object", async (t) => {
  t.mock.method(globalThis, "fetch", async () => ({ status: 200, headers: {}, text: async () => "{}" }));
  assert.deepEqual(await new Client({ addresses }).call("GET", "/status"), {});
});

test("a wait warns of a removed result", async (t) => {
  t.mock.method(globalThis, "fetch", async (url) => Response.json({ work_id: "a", state: "completed", tombstone: url.includes("/old") }));
  const warnings = [];
  await new Client({ addresses, onWarning: (message) => warnings.push(message) }).waitAll(["new", "old"]);
  assert.deepEqual(warnings, ["job old completed, but its result is no longer stored; see `queue retention`"]);
});

test("reading a removed result throws, but an archived job may have returned nothing", async (t) => {
  const jobs = { old: { tombstone: true }, evicted: { tombstone: true, result: 7 }, archived: { archived: true } };
  const stored = (url) => jobs[/get\/(\w+)/.exec(url)[1]];
  t.mock.method(globalThis, "fetch", async (url) => Response.json({ work_id: "a", state: "completed", ...stored(url) }));
  const client = new Client({ addresses, onWarning: () => undefined });
  await assert.rejects(new Added(client, "old", false).result(), /no longer stored; see `queue retention`, or call `wait\(\)`/);
  assert.equal(await new Added(client, "evicted", false).result(), 7);
  assert.equal(await new Added(client, "archived", false).result(), undefined);
});

test("a batch's digest covers types, payloads and queues, as in Node", async (t) => {
  const fetch = t.mock.method(globalThis, "fetch", async () => Response.json({ total: 2, added: 2 }));
  await new Client({ addresses }).startBatch([{ type: "a", payload: { z: 1, b: "ü" }, priority: 1 }, {}]);
  const digest = createHash("sha256").update('a\n{"b":"ü","z":1}\ndefaultdefault\nnull\ndefault').digest("hex").slice(0, 32);
  assert.equal(JSON.parse(fetch.mock.calls[0].arguments[1].body).digest, digest);
});
