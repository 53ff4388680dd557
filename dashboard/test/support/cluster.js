// Starts real nodes on this machine. QUEUE_BIN is the program. With DASHBOARD_FROM_DISK=1, the page comes from dist/
// instead of the program, so that a change needs no `cargo build`.
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { startProxy } from "./proxy.js";

export const QUEUE_BIN = process.env.QUEUE_BIN ?? "queue";
/** The user's own settings must not lead a test to a real cluster. */
export const CLEAN_ENV = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(QUEUE|P2P)_/.test(name)));

/** The end of each node's log. A file whose tests failed prints them. */
const logs = new Map();
process.on("exit", () => {
  if (process.exitCode) for (const [{ name, address }, log] of logs) console.error(`The log of ${name} (${address}):\n${log}`);
});

/** Waits until `check` returns something truthy, and returns that. An exception counts as "not yet". */
export async function until(what, check, timeoutMs = 30_000) {
  let cause;
  for (const deadline = Date.now() + timeoutMs; Date.now() < deadline; await sleep(50)) {
    try {
      const result = await check();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
  }
  throw new Error(`timed out waiting until ${what}`, { cause });
}

/** Returns a server that listens on a port, or `false` if the port is taken. */
function occupy(port) {
  const server = createServer().listen(port, "127.0.0.1");
  return once(server, "listening").then(
    () => server,
    () => false,
  );
}

/** Returns a free port below those that the system gives to outgoing connections. */
export async function freePort() {
  for (;;) {
    const port = 9_000 + Math.floor(Math.random() * 500);
    // This process holds a second port until it ends, so that no other test chooses the same before a node listens.
    const reservation = await occupy(port + 500);
    if (!reservation) continue;
    reservation.unref();
    const server = await occupy(port);
    if (server) return new Promise((resolve) => server.close(() => resolve(port)));
  }
}

/** Starts a program that ends with this process at the latest. */
export function run(args, options) {
  const child = spawn(QUEUE_BIN, args, { stdio: "ignore", env: CLEAN_ENV, ...options });
  const kill = () => child.kill("SIGKILL");
  const exited = once(child, "exit").finally(() => process.off("exit", kill));
  process.on("exit", kill);
  return { child, kill: () => (kill(), exited) };
}

/**
 * Starts a closed cluster, whose `token` is for `admin`. An open one has no token and no key.
 * A patient one has slow election timers. `stop` fails if a client has sent a token unencrypted.
 */
export async function startCluster({
  size = 1,
  isOpen = false,
  isPatient = true,
  isFromDisk = Boolean(process.env.DASHBOARD_FROM_DISK),
} = {}) {
  const folder = mkdtempSync(join(tmpdir(), "quorate-dashboard-"));
  const nodes = [];
  while (nodes.length < size)
    nodes.push({ name: `n${nodes.length + 1}`, address: `127.0.0.1:${await freePort()}`, peer: `127.0.0.1:${await freePort()}` });
  const flags = ["--bootstrap-expect", String(size)];
  if (size > 1) flags.push("--join", nodes.map(({ peer }) => peer).join());
  // With the default timers, a leader that stalls for 200 ms is replaced, and tests would meet changes that they didn't cause.
  if (size > 1 && isPatient) flags.push("--timing", "wide", "--lifeline", "false");
  const key = join(folder, "cluster.key");
  const env = { ...CLEAN_ENV, ...(!isOpen && { QUEUE_CLUSTER_KEY_FILE: key }) };
  const asOperator = (...words) =>
    execFileSync(QUEUE_BIN, words, { env: { ...env, QUEUE_ADDR: nodes[0].address }, encoding: "utf8", stdio: "pipe" }).trim();
  if (!isOpen) execFileSync(QUEUE_BIN, ["keygen", "--cluster", key], { env: CLEAN_ENV, stdio: "pipe" });
  const ca = isOpen ? undefined : asOperator("ca");
  for (const node of nodes) {
    const own = ["--node-id", node.name, "--data-dir", join(folder, node.name), "--listen", node.address, "--peer-listen", node.peer];
    node.start = (...extraFlags) => {
      Object.assign(node, run(["serve", ...own, ...flags, ...extraFlags], { env, stdio: ["ignore", "ignore", "pipe"] }));
      node.child.stderr.on("data", (part) => logs.set(node, `${logs.get(node) ?? ""}${part}`.slice(-4000)));
      return node;
    };
    node.start();
    Object.assign(node, { ca, url: `${isOpen ? "http" : "https"}://${node.address}` });
    node.proxy = isFromDisk ? await startProxy(await freePort(), node, { isFromDisk }) : undefined;
    node.page = `${node.proxy?.url ?? node.url}/`;
  }

  // A handshake for each of 50 calls at once would take longer than the calls.
  const agent = isOpen ? undefined : new https.Agent({ keepAlive: true, maxSockets: 4, ca });

  /** Calls the first node that runs, and returns the answer's text. A text is sent as it is. */
  async function send(method, path, body, token = cluster.token) {
    const { url } = nodes.find(({ child }) => !child.killed && child.signalCode === null);
    const headers = { "content-type": "application/json", ...(token && { authorization: `Bearer ${token}` }) };
    const request = (isOpen ? http : https).request(url + path, { method, headers, agent });
    const [response] = await once(request.end(typeof body === "string" ? body : JSON.stringify(body)), "response");
    const answer = await text(response);
    if (response.statusCode >= 300) throw new Error(`${method} ${path}: ${answer}`);
    return answer;
  }

  async function end() {
    await Promise.all(nodes.flatMap((node) => [node.kill(), node.proxy?.close()]));
    rmSync(folder, { recursive: true, force: true });
  }

  const cluster = {
    nodes,
    page: nodes[0].page,
    send,
    get: (path) => send("GET", path).then(JSON.parse),
    post: (path, body = {}, token) => send("POST", path, body, token).then(JSON.parse),
    put: (path, body) => send("PUT", path, body).then(JSON.parse),
    createToken: (name, scope, queues = []) =>
      asOperator("token", "create", name, "--scope", scope, ...queues.flatMap((queue) => ["--queue", queue]), "-o", "plain"),
    async stop() {
      try {
        const { tokens } = isOpen ? { tokens: [] } : await until("the tokens are listed", () => cluster.get("/tokens"));
        for (const { name, exposed } of tokens) if (exposed) throw new Error(`the token ${name} was sent unencrypted`);
      } finally {
        await end();
      }
    },
  };
  try {
    for (const { name, address } of nodes) await until(`${name} is ready`, async () => (await fetch(`http://${address}/ready`)).ok);
    if (!isOpen) cluster.token = cluster.createToken("tests", "admin");
    await until("the log has its latest version", async () => {
      const { log_version } = await cluster.get("/status");
      return log_version.in_force === log_version.known;
    });
  } catch (error) {
    await end();
    throw error;
  }
  return cluster;
}

/** Adds the jobs `QUEUE-1` to `QUEUE-COUNT`. */
export function addJobs(cluster, queue, count, fields = {}) {
  const items = Array.from({ length: count }, (_, index) => ({
    work_id: `${queue}-${index + 1}`,
    queue,
    payload: { order: index },
    ...fields,
  }));
  return cluster.post("/work/add_batch", { items });
}

/** Claims `count` jobs of a queue. They complete, or fail for good with the error that `errorOf(index)` returns. */
export async function finishJobs(cluster, queue, count, errorOf) {
  for (let done = 0; done < count;) {
    const claim = { node_id: "worker-1", queues: [queue], max: Math.min(50, count - done), wait_ms: 20_000 };
    const { items } = await cluster.post("/work/claim_batch", claim);
    if (!items.length) throw new Error(`${queue} had ${done} of ${count} jobs`);
    const finish = ({ work_id, token }, index) =>
      errorOf
        ? cluster.post("/work/fail", { work_id, token, retry: false, error: errorOf(done + index) })
        : cluster.post("/work/complete", { work_id, token });
    await Promise.all(items.map(finish));
    done += items.length;
  }
}

/** Moves the completed and cancelled jobs of a single server to its archive. The shortest retention is minutes, so a lack of memory evicts them. */
export async function archiveFinishedJobs(cluster) {
  const [node] = cluster.nodes;
  const expected = (await cluster.get("/status")).archive.jobs + (await cluster.get("/work/count?state=completed,cancelled")).count;

  await node.kill();
  node.start("--memory-max-bytes", "1");
  await until("the jobs are archived", async () => (await cluster.get("/status")).archive.jobs >= expected, 90_000);

  node.child.kill("SIGTERM");
  await once(node.child, "exit", { signal: AbortSignal.timeout(60_000) });
  node.start();
  await until("the server accepts jobs again", () => cluster.post("/work/add", { work_id: `after-${expected}`, queue: "after-eviction" }));
}

export async function addFailedJobs(cluster, queue, count, errorOf, fields) {
  await addJobs(cluster, queue, count, fields);
  await finishJobs(cluster, queue, count, errorOf);
}
