// The client in a browser, which has six connections to a host.

import assert from "node:assert/strict";
import { test } from "node:test";

import { browser, openPage } from "./page.js";
import { startClosedServer } from "./server.js";

// Situation: a page waits for more jobs than it has connections, and works on them itself. Claim: none blocks the others.
test("a page waits for 12 jobs and does them", { skip: !browser && "no chromium", timeout: 60_000 }, async () => {
  const server = await startClosedServer();
  try {
    const told = await openPage(server, `
      import { Client, Worker } from "quorate";
      const queue = new Client({ accessToken: "${server.token}" });
      const worker = new Worker("pages", (job) => job.payload.n * 2, { client: queue, leaseMs: 3000 });
      const working = worker.run();
      const jobs = await queue.addAll(Array.from({ length: 12 }, (_, n) => ({ n })), { queue: "pages" });
      const results = await Promise.all(jobs.map((job) => job.result())).catch(String);
      worker.stop();
      await working;
      await fetch("/told", { method: "POST", body: JSON.stringify(results) });`);
    assert.deepEqual(told, Array.from({ length: 12 }, (_, n) => n * 2));
  } finally {
    await server.stop();
  }
});
