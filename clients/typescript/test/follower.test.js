// The client at a follower of three servers, which forwards its calls to the leader.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, beforeEach, test } from "node:test";

import { Client } from "quorate";

import { freePort, QUEUE_BIN, until } from "./server.js";

const waitMs = 60_000;
/** Much shorter than the wait of a claim. */
const promptly = () => AbortSignal.timeout(15_000);
const folder = mkdtempSync(join(tmpdir(), "quorate-follower-"));
const servers = [];
let [leader, client] = [];

const get = (server, path) => fetch(`http://${server.address}${path}`);
const untilClaimsWait = (count) =>
  until(`${count} claims wait`, async () => (await (await get(leader, "/metrics")).text()).includes(`\nqueue_claims_parked ${count}\n`));

before(async () => {
  for (const name of ["a", "b", "c"]) servers.push({ name, address: `127.0.0.1:${await freePort()}`, peer: `127.0.0.1:${await freePort()}` });
  // Slow timers keep the leader on a busy machine.
  const flags = ["--bootstrap-expect", "3", "--join", servers.map(({ peer }) => peer).join(), "--timing", "wide", "--lifeline", "false"];
  for (const server of servers) {
    const own = ["--node-id", server.name, "--data-dir", join(folder, server.name), "--listen", server.address, "--peer-listen", server.peer];
    const child = spawn(QUEUE_BIN, ["serve", ...own, ...flags], { stdio: "ignore" });
    const exited = once(child, "exit");
    server.kill = () => (child.kill("SIGKILL"), exited);
    process.once("exit", server.kill);
  }
  for (const server of servers) await until(`${server.name} is ready`, () => get(server, "/ready").then(({ ok }) => ok, () => false));
  const name = await until("a server leads", async () => (await (await get(servers[0], "/status")).json()).leader_id);
  leader = servers.find((server) => server.name === name);
  client = new Client({ addresses: servers.find((server) => server !== leader).address });
});

beforeEach(() => untilClaimsWait(0));

after(async () => {
  await client?.close();
  await Promise.all(servers.map((server) => server.kill?.()));
  rmSync(folder, { recursive: true });
});

test("a waiting claim gets a job that is extended and completed", async () => {
  const waiting = client.claim({ queues: ["waiting"], waitMs, signal: promptly() });
  await untilClaimsWait(1);
  const added = await client.add(1, { queue: "waiting" });
  const [job] = await waiting;
  job.progress("half");
  await until("a heartbeat has brought the progress", async () => (await client.get(job.id)).raw.progress === "half");
  await job.complete(2);
  assert.equal(await added.result({ signal: promptly() }), 2);
});

test("an abandoned claim takes no job", async () => {
  const abandon = new AbortController();
  const waiting = client.claim({ queues: ["abandoned"], waitMs, signal: abandon.signal });
  await untilClaimsWait(1);
  abandon.abort();
  await assert.rejects(waiting, { name: "AbortError" });
  await untilClaimsWait(0);
  await client.add(1, { queue: "abandoned" });
  const [job] = await client.claim({ queues: ["abandoned"] });
  assert.equal(job.attempt, 1);
  await job.complete();
});

test("a repeated claim doesn't leave the first call hanging", async () => {
  const claim = async (waitsMs, worker = "w") => {
    const body = { node_id: worker, request_id: "same", queues: ["repeated"], max: 1, wait_ms: waitsMs };
    const { items } = await client.call("POST", "/work/claim_batch", body, { waitsMs, signal: promptly() });
    return items.map(({ work_id, token }) => ({ id: work_id, token }));
  };
  const first = claim(waitMs);
  await untilClaimsWait(1);
  assert.deepEqual(await claim(0), []);
  const added = await client.addAll([1, 2], { queue: "repeated" });
  const [response, granted] = [await first, await claim(0)];
  if (response.length > 0) assert.deepEqual(response, granted);
  const ids = (jobs) => jobs.map(({ id }) => id).sort();
  assert.deepEqual(ids([...granted, ...(await claim(0, "other"))]), ids(added));
});
