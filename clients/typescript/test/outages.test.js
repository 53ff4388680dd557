// Reconnects and heartbeats wait for nothing but the servers: not for DNS, files, pipes or other programs.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { closeSync, constants, openSync, rmSync, writeFileSync, writeSync } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { describe, test } from "node:test";

import { Client } from "quorate";

import { authority, certificate, cluster } from "./certificates.js";
import { fakeDns } from "./fake-dns.cjs";
import { startProgram } from "./program.js";
import { listen, until } from "./server.js";

const dns = fakeDns();
const { tls, token } = cluster();
const JOB = { work_id: "a", work_type: "default", token: 1, attempt: 1, lease_ms: 3000, lease_expires_in_ms: 3000 };

/** Grants a job, and extends all leases. */
function grant(path, { items = [] }) {
  const status = path === "/work/logs" ? "stored" : "extended";
  return [200, { count: 7, items: path === "/work/claim_batch" ? [JOB] : items.map(() => ({ status })) }];
}

/** Starts a server with a host name that no cache has. It closes each connection, and doesn't respond while it `isDown`. */
async function scripted(context, { respond = grant, hasTls = true, besides } = {}) {
  const handle = async (request, response) => {
    const body = await text(request).catch(() => undefined);
    if (it.isDown || body === undefined) return request.socket.destroy();
    it.calls.push({ line: `${request.url} ${body}`, headers: request.headers });
    const [status, json] = respond(request.url, JSON.parse(body || "{}"));
    return response.writeHead(status, { connection: "close" }).end(JSON.stringify(json));
  };
  const server = hasTls ? https.createServer(tls, handle) : http.createServer(handle);
  context.after(() => server.close().closeAllConnections());
  if (besides) await once(server.listen(besides.port, "127.0.0.2"), "listening");
  const [name, port] = [`${randomUUID()}.invalid`, besides?.port ?? (await listen(server))];
  dns.set(name, "127.0.0.1");
  const gets = (pattern) => until(`the server gets ${pattern}`, () => it.calls.some(({ line }) => pattern.test(line)));
  const it = { server, name, port, address: `${name}:${port}`, calls: [], isDown: false, gets };
  return it;
}

const clientOf = (servers, options) => new Client({ addresses: servers.map(({ address }) => address), accessToken: token, ...options });

function start(context, servers, program, env = {}) {
  const where = { QUEUE_ADDR: servers.map(({ address }) => address).join(), QUEUE_ACCESS_TOKEN: token };
  const source = `const client = new (require("quorate").Client)(); (async () => { ${program} })();`;
  return startProgram(context, source, { ...dns.env, ...where, ...env });
}

/** A statement that waits for the signal SIGUSR2. */
const SIGNAL = `await new Promise((resolve) => { process.once("SIGUSR2", resolve); setInterval(() => {}, 1000); console.log("waits"); });`;

describe("outages", { concurrency: true }, () => {
  for (const fault of ["hangs", "fails"]) {
    test(`a failover needs no DNS while that ${fault}`, async (context) => {
      const servers = [await scripted(context), await scripted(context)];
      await clientOf(servers).count();
      await until("the second name is looked up before it is needed", () => dns.count(servers[1].name));
      await clientOf([servers[1]]).count();
      for (const { name } of servers) dns.set(name, fault);
      servers[0].isDown = true;
      const [begun, before] = [performance.now(), dns.count(servers[0].name)];
      await until("the failures start a look-up", async () => (await clientOf(servers).count()) && dns.count(servers[0].name) > before);
      for (let n = 0; n < 5; n++) assert.equal(await clientOf(servers).count(), 7);
      const allowed = fault === "hangs" ? 1 : 1 + (performance.now() - begun) / 1000;
      assert.ok(dns.count(servers[0].name) - before <= allowed);
    });
  }

  test("a slow first look-up succeeds, and doesn't block the other servers", async (context) => {
    const [slow, other] = [await scripted(context), await scripted(context)];
    dns.set(slow.name, "hangs");
    const counted = clientOf([slow], { patienceMs: 1 }).count();
    assert.equal(await clientOf([slow, other]).count(), 7);
    dns.set(slow.name, "127.0.0.1");
    assert.deepEqual([await counted, dns.count(slow.name)], [7, 1]);
  });

  for (const old of ["refuses", "is another cluster"]) {
    test(`a changed address is followed if the old one ${old}`, async (context) => {
      const before = await scripted(context);
      const after = await scripted(context, { besides: before });
      await clientOf([before]).count();
      if (old === "refuses") before.server.close();
      else before.server.setSecureContext(cluster().tls);
      // A resumed session would have the old certificate.
      before.server.setTicketKeys(Buffer.alloc(48));
      dns.set(before.name, "127.0.0.2");
      await until("the new address responds", () => clientOf([before]).count().catch(() => false));
      assert.deepEqual([before.calls.length, after.calls.length], [1, 1]);
    });
  }

  test("without TLS, an old address is checked first", async (context) => {
    const before = await scripted(context, { hasTls: false });
    const after = await scripted(context, { hasTls: false, besides: before });
    const program = startProgram(context, `
      const [real, fs] = [performance.now.bind(performance), require("node:fs")];
      let [skipped, isFrozen] = [0, true];
      // While the clock is frozen, a busy machine can't make a look-up too late.
      performance.now = () => skipped + (isFrozen ? 0 : real());
      const client = new (require("quorate").Client)({ addresses: "${before.address}" });
      (async () => {
        for (const record of ["127.0.0.1", "127.0.0.2", "fails", "hangs"]) {
          fs.writeFileSync(${JSON.stringify(join(dns.folder, before.name))}, record);
          [skipped, isFrozen] = [skipped + 31_000, record !== "hangs"];
          await client.count();
        }
      })();`, dns.env);
    assert.deepEqual(await program.ended, [0, null], program.output);
    assert.deepEqual([before.calls.length, after.calls.length], [1, 3]);
  });

  test("a look-up starts no process, and leaves no timer", async (context) => {
    const servers = [await scripted(context), await scripted(context)];
    dns.set(servers[1].name, "hangs");
    const program = start(context, servers, `require("node:child_process").spawn = () => process.exit(3); await client.count();`);
    assert.deepEqual([await program.ended, dns.count(servers[1].name)], [[0, null], 1], program.output);
  });

  test("Bun resolves the names itself", async (context) => {
    const server = await scripted(context, { hasTls: false });
    const program = startProgram(context, `process.versions.bun = "1.3.10";
      const client = new (require("quorate").Client)({ addresses: "${server.address}" });
      client.count().then(() => client.count());`, dns.env);
    assert.deepEqual(await program.ended, [0, null], program.output);
    assert.ok(dns.count(server.name) >= 2, "each connection has its own look-up");
  });

  test("a heartbeat thread that starts without DNS fails over", async (context) => {
    const [first, second] = [await scripted(context), await scripted(context)];
    const program = start(context, [first, second], `
      await Promise.all([client.count(), new client.constructor({ addresses: "${second.address}" }).count()]);
      for (const name of ["${first.name}", "${second.name}"]) require("node:fs").writeFileSync(process.env.FAKE_DNS + "/" + name, "hangs");
      const [job] = await client.claim();
      ${SIGNAL}
      job.progress("moved");
      job.log("printed");`);
    await Promise.all([first.gets(/heartbeat.*wait_ms/), program.prints("waits")]);
    first.isDown = true;
    program.child.kill("SIGUSR2");
    await Promise.all([second.gets(/heartbeat.*moved/), second.gets(/logs.*printed/)]);
    // A server refuses values above 60,000.
    assert.ok(![...first.calls, ...second.calls].some(({ headers }) => "x-queue-hold-ms" in headers));
  });

  test("a failover doesn't wait for the token's file", async (context) => {
    const [first, second] = [await scripted(context), await scripted(context)];
    const file = join(dns.folder, "token");
    writeFileSync(file, token);
    const source = `const [job] = await client.claim(); ${SIGNAL} job.progress("moved"); await client.count();`;
    const program = start(context, [first, second], source, { QUEUE_ACCESS_TOKEN: "", QUEUE_ACCESS_TOKEN_FILE: file });
    await Promise.all([first.gets(/heartbeat/), program.prints("waits")]);
    // Opening a pipe without a writer hangs, like opening a file on a hung mount.
    rmSync(file);
    execFileSync("mkfifo", [file]);
    first.isDown = true;
    program.child.kill("SIGUSR2");
    await Promise.all([second.gets(/heartbeat.*moved/), second.gets(/count/)]);
  });

  test("a failover reads no CA file", async (context) => {
    const issuer = authority("proxies");
    const servers = [await scripted(context), await scripted(context)];
    for (const { server, name } of servers) server.setSecureContext(certificate("proxy", `subjectAltName=DNS:${name}`, { issuer }));
    const client = clientOf(servers, { caFile: issuer.file });
    rmSync(issuer.file);
    servers[0].isDown = true;
    assert.equal(await client.count(), 7);
  });

  test("a blocked worker is killed although nobody reads its stderr", { timeout: 60_000 }, async (context) => {
    const items = [{ ...JOB, lease_ms: 300, lease_expires_in_ms: 300, run_max_ms: 300 }];
    const responses = { "/work/claim_batch": { items } };
    const { port } = await scripted(context, { respond: (path) => (path in responses ? [200, responses[path]] : [503, {}]) });
    const pipe = join(dns.folder, "stderr");
    execFileSync("mkfifo", [pipe]);
    const [filler, stderr] = [openSync(pipe, constants.O_RDWR | constants.O_NONBLOCK), openSync(pipe, "w")];
    assert.throws(() => { for (;;) writeSync(filler, "\n".repeat(4096)); }, { code: "EAGAIN" });
    // Node makes a pipe non-blocking when it first uses `process.stderr`, and some libraries undo that.
    const source = `process.stderr._handle.setBlocking(true);
      new (require("quorate").Worker)("q", () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0), { killWhenBlocked: true, onInfo() {} }).run();`;
    const env = { ...process.env, ...dns.env, QUEUE_ADDR: `127.0.0.1:${port}`, QUEUE_ACCESS_TOKEN: token };
    const child = spawn(process.execPath, ["-e", source], { cwd: import.meta.dirname, env, stdio: ["ignore", "ignore", stderr] });
    context.after(() => { child.kill("SIGKILL"); [filler, stderr].forEach((it) => closeSync(it)); });
    assert.deepEqual(await once(child, "exit"), [null, "SIGKILL"]);
  });

  // Situation: the client returns to the server without a leader after 5 s, and the call's time is up there.
  test("a refusal that names a cause is thrown instead of another server's no_leader", async (context) => {
    const program = startProgram(context, `
      let time = 0;
      performance.now = () => time;
      const steps = [["no_leader", 0], ["disk_full", 6000], ["no_leader", 30_000]];
      globalThis.fetch = async (url) => {
        const [code, takesMs] = steps.shift();
        time += takesMs;
        console.log(new URL(url).host);
        return { status: 503, text: async () => JSON.stringify({ error: code, code, retryable: true, applied: "no" }) };
      };
      import("../dist/index.js").then(({ Client }) => new Client({ addresses: "a,b" }).count()).catch(({ code }) => console.log(code));`);
    await program.ended;
    assert.equal(program.output, "a\nb\na\ndisk_full\n");
  });

  test("a wait says once that its job is a dead letter", async (context) => {
    const moved = { work_id: "a", state: "pending", queue: "dead", dead_letter_of: "mail" };
    const states = [{ work_id: "a", state: "running", queue: "mail" }, moved, moved, { ...moved, state: "completed", result: 1 }];
    const [server, warnings] = [await scripted(context, { respond: () => [200, states.shift()] }), []];
    assert.equal((await clientOf([server], { onWarning: (warning) => warnings.push(warning) }).wait("a")).result, 1);
    assert.deepEqual(warnings, ["job a failed in queue mail and moved to the dead-letter queue dead: still waiting for it to end there"]);
    const slices = server.calls.map(({ line }) => Number(/wait_ms=(\d+)/.exec(line)?.[1]));
    assert.deepEqual(slices, slices.map((_, index) => Math.min(1000 * 2 ** index, 15_000)), "the warning costs no extra request");
  });
});
