// A closed server, as every new cluster is.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as pause } from "node:timers/promises";
import { promisify } from "node:util";

export const QUEUE_BIN = process.env["QUEUE_BIN"] ?? "queue";

// The user's own settings must not lead a test to a real cluster.
for (const name of Object.keys(process.env)) if (/^QUEUE_(?!BIN$)/.test(name)) delete process.env[name];
const CLEAN_ENV = { ...process.env };

/** The log of each server, by its address. A file whose tests failed prints their ends. */
const logs = new Map();
process.on("exit", () => {
  if (process.exitCode) for (const [url, log] of logs) console.error(`The log of ${url}:\n${log().slice(-4000)}`);
});

/** Waits until `check` returns something truthy, and returns that. */
export async function until(what, check, timeoutMs = 30_000) {
  for (const deadline = performance.now() + timeoutMs; performance.now() < deadline; await pause(20)) {
    const result = await check();
    if (result) return result;
  }
  return assert.fail(`timed out waiting until ${what}`);
}

/** Has a server listen on a free port, below those that the system gives to outgoing connections. Returns the port. */
export async function listen(server, from = 12_000, to = 16_000) {
  for (;;) {
    const port = randomInt(from, to);
    if (await once(server.listen(port, "127.0.0.1"), "listening").catch(() => false)) return port;
  }
}

/** Returns a port for another program. This process holds the port 1,500 above it, so that no other test chooses the same. */
export async function freePort() {
  for (;;) {
    const port = (await listen(createServer().unref(), 17_500, 19_000)) - 1500;
    const probe = createServer().listen(port, "127.0.0.1");
    if (!(await once(probe, "listening").catch(() => false))) continue;
    await once(probe.close(), "close");
    return port;
  }
}

/**
 * Starts a closed server. `QUEUE_ADDR` and `QUEUE_ACCESS_TOKEN` name it and a token for `work` and `manage`, until it stops.
 * `stop` fails if a client has sent a token unencrypted.
 */
export async function startClosedServer() {
  const folder = mkdtempSync(join(tmpdir(), "quorate-closed-"));
  const [port, peerPort, key] = [await freePort(), await freePort(), join(folder, "cluster.key")];
  // With `http:`, the token alone makes a client use TLS.
  const url = `http://127.0.0.1:${port}`;
  const env = { ...CLEAN_ENV, QUEUE_ADDR: url, QUEUE_CLUSTER_KEY_FILE: key };
  const queue = async (...words) => (await promisify(execFile)(QUEUE_BIN, words, { env, timeout: 60_000 })).stdout.trim();
  const createToken = (name, scopes = "work") => queue("token", "create", name, "--scope", scopes, "-o", "plain");
  const exposed = async () => JSON.parse(await queue("token", "list", "-o", "json")).tokens.filter((token) => token.exposed);
  let [child, exited] = [];
  let log = "";
  logs.set(url, () => log);
  const kill = () => child.kill("SIGKILL");
  const start = async () => {
    const where = ["--listen", `127.0.0.1:${port}`, "--peer-listen", `127.0.0.1:${peerPort}`, "--data-dir", join(folder, "data")];
    child = spawn(QUEUE_BIN, ["serve", "--node-id", "test", "--gossip", "off", ...where], { env, stdio: ["ignore", "ignore", "pipe"] });
    exited = once(child, "exit");
    child.stderr.on("data", (part) => { log += part; });
    await until("the server is ready", () => {
      assert.equal(child.exitCode, null, log);
      return fetch(`${url}/ready`).then(({ ok }) => ok, () => false);
    });
  };
  await promisify(execFile)(QUEUE_BIN, ["keygen", "--cluster", key], { env: CLEAN_ENV });
  process.once("exit", kill);
  await start();
  const token = await createToken("tests", "work,manage");
  assert.match(token, /^q1_/);
  Object.assign(process.env, { QUEUE_ADDR: url, QUEUE_ACCESS_TOKEN: token });
  return {
    url, port, token, folder, createToken, exposed,
    /** Runs `queue` as the operator, and returns its output. */
    queue,
    /** Stops the server as systemd does, and starts it again. */
    async restart() {
      child.kill("SIGTERM");
      await exited;
      await start();
    },
    async stop() {
      try {
        assert.deepEqual((await exposed()).map(({ name }) => name), [], "these tokens were sent unencrypted");
      } finally {
        for (const name of ["QUEUE_ADDR", "QUEUE_ACCESS_TOKEN"]) delete process.env[name];
        kill();
        await exited;
        process.off("exit", kill);
        rmSync(folder, { recursive: true });
      }
    },
  };
}

/** Waits until the thread that keeps a client's leases has reached the server. On a busy machine, its start outlasts a short lease. */
export async function startHeartbeater(client) {
  await client.add(1, { queue: client.nodeId, leaseMs: 600_000 });
  const [job] = await client.claim({ queues: [client.nodeId] });
  job.progress("begun");
  await until("the heartbeater has reached the server", async () => (await client.get(job.id)).raw.progress);
  await job.complete();
}

/** Returns what `make` returns while these variables are set. An empty one counts as absent. */
export function withEnvironment(variables, make) {
  const before = { ...process.env };
  Object.assign(process.env, variables);
  try {
    return make();
  } finally {
    for (const name of Object.keys(variables)) {
      if (name in before) process.env[name] = before[name];
      else delete process.env[name];
    }
  }
}

/** Stops the workers of this process as SIGTERM does. */
export function stopWorkers() {
  // Without a handler of the program's own, the client would end the process 2 s later if another test has a listening server.
  process.once("SIGTERM", () => {});
  process.emit("SIGTERM", "SIGTERM");
}
