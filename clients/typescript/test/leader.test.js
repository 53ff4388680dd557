// A client whose first server follows, and whose second server leads.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Client } from "quorate";

import { listen } from "./server.js";

/** A server that responds with its name. A fault affects only writes, so health checks don't notice it. */
async function member(t, name) {
  const it = { name, leader: "n2", cluster: "a", distanceMs: 0, writes: 0, probes: 0, fault: undefined };
  const server = createServer((request, response) => {
    const headers = () => ({ "X-Queue-Node": it.name, "X-Queue-Leader": it.leader, "X-Queue-Cluster": it.cluster });
    const say = (status, body) => response.writeHead(status, headers()).end(JSON.stringify(body));
    if (request.method === "POST") it.writes += 1;
    else it.probes += 1;
    if (request.method === "GET" && it.ignoresProbes) return;
    if (request.method === "POST" && it.fault) it.fault(say, response);
    else setTimeout(say, it.distanceMs, 200, { by: it.name });
  });
  t.after(() => server.close().closeAllConnections());
  return Object.assign(it, { address: `127.0.0.1:${await listen(server)}` });
}

/** Returns once the writes have moved to the leader. `post` returns who responded. */
async function atLeader(t) {
  const [follower, leader] = [await member(t, "n1"), await member(t, "n2")];
  const client = new Client({ addresses: [follower.address, leader.address], accessToken: "plain" });
  const post = async (path = "/work/add", options = {}) => (await client.call("POST", path, {}, options)).by;
  for (const deadline = Date.now() + 60_000; (await post()) !== "n2"; ) assert.ok(Date.now() < deadline);
  return { post, follower, leader };
}

test("only job writes go to the leader", async (t) => {
  const { post } = await atLeader(t);
  assert.equal(await post("/admin/reload"), "n1");
  assert.equal(await post("/work/claim", { waitsMs: 1000 }), "n1");
  assert.equal(await post("/work/complete_batch"), "n2");
});

test("a failing leader costs one attempt", async (t) => {
  for (const fault of [
    (_, response) => response.destroy(),
    (_, response) => response.writeHead(413).end("too large for the proxy"),
    (_, response) => response.writeHead(500).end("the proxy is broken"),
    (say) => say(429, { code: "rate_limited", error: "No.", retryable: true }),
    (say) => say(503, { code: "shutting_down", error: "No.", retryable: true }),
    (say) => say(403, { code: "forbidden", error: "No." }),
  ]) {
    const { post, leader } = await atLeader(t);
    Object.assign(leader, { fault, writes: 0 });
    for (let count = 0; count < 5; count += 1) assert.equal(await post(), "n1");
    assert.equal(leader.writes, 1);
  }
});

test("a call with little time stays at the follower", async (t) => {
  const [follower, leader] = [await member(t, "n1"), await member(t, "n2")];
  const client = new Client({ addresses: [follower.address, leader.address], accessToken: "plain", timeoutMs: 1999 });
  for (let count = 0; count < 40; count += 1) await client.call("POST", "/work/add", {});
  assert.equal(leader.writes, 0);
});

test("a leader of another cluster gets no writes", async (t) => {
  const { post, leader: namesake } = await atLeader(t);
  namesake.cluster = "b";
  await post();
  for (let count = 0; count < 40; count += 1) assert.equal(await post(), "n1");
});

test("a write leaves a replaced leader, even if the follower is distant", async (t) => {
  const { post, follower, leader } = await atLeader(t);
  follower.distanceMs = 150;
  leader.fault = () => { follower.leader = "n1"; };
  assert.equal(await post(), "n1");
});

test("writes leave an address that no longer leads", async (t) => {
  const { post, leader: balancer } = await atLeader(t);
  balancer.name = "n3";
  assert.deepEqual([await post(), await post()], ["n3", "n1"]);
});

for (const [kind, intervalMs] of [["responsive", 45], ["silent", 1000]]) {
  test(`slow writes share their probes of a ${kind} follower`, async (t) => {
    const { post, follower, leader } = await atLeader(t);
    Object.assign(follower, { probes: 0, ignoresProbes: kind === "silent" });
    leader.fault = (say) => setTimeout(say, 600, 200, {});
    const begun = performance.now();
    await Promise.all(Array.from({ length: 20 }, (_, index) => sleep(7 * index).then(() => post())));
    // A slow machine only raises this limit.
    assert.ok(follower.probes <= 2 + (performance.now() - begun) / intervalMs, `${follower.probes} probes`);
  });
}

test("waiting calls share a health check, and stay while the server responds", async (t) => {
  const [first, second] = [await member(t, "n2"), await member(t, "n1")];
  const client = new Client({ addresses: [first.address, second.address], accessToken: "plain" });
  const held = [];
  Object.assign(first, { ignoresProbes: true, fault: (say) => (held.length < 8 ? held.push(say) : say(200, {})) });
  const calls = Array.from({ length: 8 }, () => client.call("POST", "/slow", {}));
  while (first.probes === 0 || held.length < 8) await sleep(5);
  // Longer than a health check may take.
  for (let call = 0; call < 10; call += 1) await Promise.all([client.call("POST", "/quick", {}), sleep(100)]);
  for (const say of held) say(200, {});
  await Promise.all(calls);
  assert.deepEqual([second.writes, first.probes < 4], [0, true]);
});
