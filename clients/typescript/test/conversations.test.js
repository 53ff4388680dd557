// The situations that all clients share: `clients/conversations`.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { createServer } from "node:https";
import { test } from "node:test";

import { Client, OutcomeUnknown } from "quorate";

import { cluster } from "./certificates.js";
import { listen } from "./server.js";

const folder = new URL("../../conversations/", import.meta.url);
const { tls, token } = cluster();

/** A server of a closed cluster that does what its steps say. */
async function play(steps) {
  const heard = [];
  const server = createServer(tls, async (request, response) => {
    let body = "";
    for await (const part of request) body += part;
    const say = (status, said) => response.writeHead(status).end(typeof said === "string" ? said : JSON.stringify(said));
    if (request.url === "/health") return steps[0].hangs ? undefined : say(200, { status: "ok" });
    // Where the program `queue` is installed, it asks how to gossip for the worker.
    if (request.method === "GET") return say(404, { error: "not here", code: "not_found" });
    assert.equal(request.headers.authorization, `Bearer ${token}`);
    const step = steps[Math.min(heard.length, steps.length - 1)];
    heard.push(JSON.parse(body));
    if (step.hangs) return undefined;
    assert.equal(request.url, step.path);
    const asked = JSON.stringify(heard.at(-1).items?.[0]?.work_id ?? null);
    const says = JSON.parse(JSON.stringify(step.says ?? null).replaceAll('"?"', asked));
    return step.closes ? request.socket.destroy() : say(step.status ?? 200, says);
  });
  server.on("tlsClientError", ({ code }) => { assert.notEqual(code, "ERR_SSL_HTTP_REQUEST", "a request came unencrypted"); });
  return { server, heard, address: `http://127.0.0.1:${await listen(server)}` };
}

async function make(client, { call, payload, ...does }) {
  if (call === "add") return client.add(payload, does);
  const [job] = await client.claim({ queues: [does.queue] });
  await new Promise((resolve) => job.signal.addEventListener("abort", resolve));
  return job;
}

const NAMES = { is_duplicate: "isDuplicate" };
const place = (body, path) => path.split(".").reduce((inner, key) => inner[key], body);
const files = readdirSync(folder).filter((file) => file.endsWith(".json"));
assert.ok(files.length >= 8);

for (const file of files) {
  const script = JSON.parse(readFileSync(new URL(file, folder), "utf8"));
  test(script.what, { timeout: 20_000 }, async () => {
    const servers = await Promise.all(script.servers.map(play));
    const addresses = servers.map(({ address }) => address);
    const client = new Client({ addresses, accessToken: token, timeoutMs: script.timeout_ms ?? 10_000 });
    const begun = performance.now();
    try {
      const wanted = script.fails_with;
      if (wanted === undefined) {
        const came = await make(client, script.does);
        for (const [name, value] of Object.entries(script.comes_to)) assert.equal(came[NAMES[name] ?? name], value);
      } else {
        await assert.rejects(make(client, script.does), (error) => {
          if (wanted.code === "unknown") return error instanceof OutcomeUnknown;
          assert.deepEqual([error.code, error.message, error.details.field ?? null], [wanted.code, wanted.message, wanted.field]);
          return true;
        });
      }
      assert.ok(performance.now() - begun <= (script.within_ms ?? 10_000));
      const heard = servers.flatMap((server) => server.heard);
      assert.equal(heard.length, script.requests ?? heard.length);
      if (script.all_have) {
        const same = new Set(heard.map((body) => place(body, script.all_have)));
        assert.ok(same.size === 1 && !same.has(undefined));
      }
    } finally {
      await client.close();
      for (const { server } of servers) {
        server.closeAllConnections();
        server.close();
      }
    }
  });
}
