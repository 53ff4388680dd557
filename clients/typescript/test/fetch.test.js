// The build for browsers, with a mock of `fetch`.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Client } from "../dist/index.js";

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
