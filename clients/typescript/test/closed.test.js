// A cluster whose tokens say which servers to trust.

import assert from "node:assert/strict";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import { after, before, test } from "node:test";

import { Client, Worker } from "quorate";

import { fakeDns } from "./fake-dns.cjs";
import { startClosedServer, startHeartbeater } from "./server.js";

let [server, token, folder, caFile] = [];
const withoutPin = () => ({ addresses: server.url.replace("http:", "https:"), accessToken: token.replace(/^q1_[^_]+_/, "q0_") });

before(async () => {
  server = await startClosedServer();
  ({ token, folder } = server);
  caFile = join(folder, "ca.pem");
  writeFileSync(caFile, await server.queue("ca"));
  // Each client names its own token.
  delete process.env["QUEUE_ACCESS_TOKEN"];
});

after(() => server.stop());

test("an address and a token are enough", async () => {
  assert.match(token, /^q1_/);
  const client = new Client({ addresses: server.url, accessToken: token });
  const worker = new Worker("closed", () => "done", { client, onWarning: assert.fail });
  const running = worker.run();
  assert.equal(await (await client.add(1, { queue: "closed" })).result({ timeoutMs: 20_000 }), "done");
  worker.stop();
  await running;
  await client.close();
});

test("an error shows the scheme in use", async () => {
  const client = new Client({ addresses: server.url, accessToken: await server.createToken("scheme", "read") });
  await assert.rejects(client.call("GET", "/metrics"), /https:\/\/127\.0\.0\.1:\d+ returned HTTP 200/);
  await client.close();
});

test("another cluster gets no token", async () => {
  const accessToken = `q1_${"a".repeat(52)}_secret-of-another-cluster`;
  const client = new Client({ addresses: server.url, accessToken, patienceMs: 500 });
  await assert.rejects(client.add(1), /cluster/);
  await client.close();
});

for (const hasPin of [false, true]) {
  test(`a file names the authority, ${hasPin ? "and a token another" : "and the token none"}`, async () => {
    // A token with a pin has the client use TLS all the same.
    const options = hasPin ? { addresses: server.url, accessToken: token } : withoutPin();
    const client = new Client({ ...options, caFile });
    await startHeartbeater(client);
    await client.add(1, { queue: "authority", leaseMs: 3000 });
    const [job] = await client.claim({ queues: ["authority"] });
    // The thread that keeps the lease trusts the same CA.
    await new Promise((resolve) => setTimeout(resolve, 4500));
    await job.complete("done");
    await client.close();
  });
}

test("the program that gossips gets the client's token and CA file", { timeout: 30_000 }, async (context) => {
  const told = join(folder, "told");
  const script = `#!/bin/sh\necho "$QUEUE_ACCESS_TOKEN $QUEUE_CA_FILE" > ${told}.new && mv ${told}.new ${told}\n`;
  writeFileSync(join(folder, "queue"), script, { mode: 0o700 });
  const { PATH } = process.env;
  Object.assign(process.env, { PATH: folder + delimiter + PATH, QUEUE_ACCESS_TOKEN: "a-token-for-other-servers" });
  const client = new Client({ addresses: server.url, accessToken: token, caFile });
  context.after(async () => {
    process.env["PATH"] = PATH;
    delete process.env["QUEUE_ACCESS_TOKEN"];
    await client.close();
  });
  await client.add(1, { queue: "gossip" });
  const [job] = await client.claim({ queues: ["gossip"] });
  while (!existsSync(told) && !context.signal.aborted) await new Promise((resolve) => setTimeout(resolve, 10));
  await job.complete("done");
  assert.equal(readFileSync(told, "utf8"), `${token} ${caFile}\n`);
});

test("the client for browsers sends a token with a pin only over HTTPS", async (context) => {
  const web = await import("../dist/index.js");
  const asked = context.mock.method(globalThis, "fetch", () => Promise.resolve(Response.json({ count: 0 })));
  for (const accessToken of [token, withoutPin().accessToken]) await new web.Client({ addresses: server.url, accessToken }).count({});
  assert.deepEqual(asked.mock.calls.map((call) => new URL(call.arguments[0]).protocol), ["https:", "http:"]);
});

test("a certificate that isn't accepted is explained", async () => {
  const addresses = server.url.replace("http:", "https:");
  const unknown = new Client({ addresses });
  await assert.rejects(unknown.add(1), /Set caFile \(QUEUE_CA_FILE\) to a file with the CA's certificate/);
  fakeDns().set("queue.invalid", "127.0.0.1");
  const misnamed = new Client({ addresses: addresses.replace("127.0.0.1", "queue.invalid"), caFile });
  await assert.rejects(misnamed.add(1), /queue\.invalid:\d+: its certificate isn't accepted: .*altnames/);
  await Promise.all([unknown.close(), misnamed.close()]);
});

test("the system has authorities", async () => {
  process.env["SSL_CERT_FILE"] = caFile;
  const client = new Client({ ...withoutPin(), caFile: "system" });
  delete process.env["SSL_CERT_FILE"];
  await client.add(1, { queue: "closed" });
  await client.close();
});

test("a file may have a byte-order mark before each certificate", async () => {
  const text = `\uFEFF${readFileSync(caFile, "utf8")}\n`.replaceAll("\n", "\r\n").repeat(2);
  const marked = join(folder, "marked.pem");
  for (const bytes of [Buffer.from(text), Buffer.from(text, "utf16le"), Buffer.from(text, "utf16le").swap16()]) {
    writeFileSync(marked, bytes);
    await new Client({ ...withoutPin(), caFile: marked, patienceMs: 20_000 }).count();
  }
});

test("a wrong file is named", () => {
  const wrong = join(folder, "wrong.pem");
  const faultOf = (text) => {
    writeFileSync(wrong, text);
    process.env["QUEUE_CA_FILE"] = wrong;
    try {
      new Client();
    } catch (error) {
      return error.message;
    } finally {
      delete process.env["QUEUE_CA_FILE"];
    }
  };
  assert.equal(faultOf("queue"), `caFile (QUEUE_CA_FILE): ${wrong} has no certificate (-----BEGIN CERTIFICATE-----)`);
  assert.match(faultOf("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"), /wrong\.pem has an invalid certificate/);
  assert.throws(() => new Client({ caFile: "/missing.pem" }), /\/missing\.pem can't be read: .*ENOENT/);
});
