// Whatever a job's function returns or throws, the worker lives and the job ends. What JSON would change is refused.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { Client, Refuse, Retry, Worker } from "quorate";

import { startClosedServer, until } from "./server.js";

let [server, client, worker, working] = [];
const warnings = [];

/** What the jobs' functions do, by the payload. */
const functions = new Map();

before(async () => {
  server = await startClosedServer();
  client = new Client({ addresses: server.url, patienceMs: 20_000, onWarning: (told) => warnings.push(told) });
  const onWarning = (told) => warnings.push(told);
  worker = new Worker("outcomes", (job) => functions.get(job.payload)(job), { client, onWarning });
  working = worker.run();
});

after(async () => {
  worker.stop();
  await working;
  await client.close();
  await server.stop();
});

/** A job as it ended whose function is this. */
async function outcome(name, work) {
  functions.set(name, work);
  return (await client.add(name, { queue: "outcomes", maxAttempts: 1 })).wait({ timeoutMs: 20_000 });
}

const nested = (depth) => (depth === 0 ? [] : [nested(depth - 1)]);
const circular = { name: "a" };
circular.self = circular;

test("a result that is no JSON is omitted, and the job is complete", async () => {
  const results = {
    "a bigint": [12n, /^result is a bigint/],
    "a circular object": [circular, /^result\.self contains itself/],
    "a Map": [new Map([["a", 1]]), /^result is a Map/],
    "NaN inside": [{ loss: NaN, model: "run-7.pt" }, /^result\.loss is NaN, which JSON doesn't preserve\. Return plain JSON$/],
    "a function": [{ run() {} }, /^result\.run is a function/],
    "many levels": [nested(200), /is nested too deeply.*Return plain JSON$/],
    "a large text": ["ä".repeat(200_000), /^it has 400002 bytes/],
    "a large object": [{ rows: Array(100_000).fill("a") }, /^it has 400010 bytes/],
    "a broken toJSON": [{ toJSON() { throw new Error("private"); } }, /^encoding it as JSON threw an error\. Return plain JSON$/],
  };
  for (const [name, [result, reason]] of Object.entries(results)) {
    const job = await outcome(name, () => result);
    assert.deepEqual([job.state, job.raw.result ?? null], ["completed", null], name);
    assert.match(job.resultOmitted, reason, name);
    await until("the worker warns", () => warnings.length > 0);
    assert.deepEqual(warnings.splice(0), [`the result of job ${job.id} is omitted: ${job.resultOmitted}`]);
  }
  assert.equal((await outcome("undefined", () => undefined)).result ?? null, null);
  assert.deepEqual((await outcome("a date", () => ({ at: new Date(0), none: undefined }))).result, { at: "1970-01-01T00:00:00.000Z" });
});

test("an error begins with the exception's line", async () => {
  const inner = new RangeError("inner");
  const coloured = new Error("\u001b[31mred\u001b[39m");
  const unnamed = new AggregateError([new Error("connect ECONNREFUSED 127.0.0.1:5432"), inner]);
  class OutOfPaper extends Error {}
  const thrown = {
    "a TypeError": [() => ({}).x(), /^TypeError: .*x is not a function\n\s+at .*outcomes\.test\.js/],
    "an own class": [() => { throw new OutOfPaper("tray 2"); }, /^OutOfPaper: tray 2\n/],
    "a cause": [() => { throw new Error("outer", { cause: inner }); }, /^Error: outer\n[^]*\nCaused by RangeError: inner\n/],
    "a group": [() => { throw unnamed; }, /^Error: connect ECONNREFUSED[^]*In the group: RangeError: inner/],
    "colours": [() => { throw coloured; }, /^Error: red\n/],
    "a text": [() => { throw "boom"; }, /^boom$/],
    "nothing": [() => Promise.reject(), /^undefined$/],
    "an object": [() => { throw { code: 7 }; }, /^\{ code: 7 \}$/],
    "no prototype": [() => { throw Object.create(null); }, /Object: null prototype/],
    "Refuse": [() => { throw new Refuse("no such address"); }, /^no such address$/],
    "a wrong Retry": [() => { throw new Retry("busy", NaN); }, /^TypeError: afterMs must be a number/],
  };
  for (const [name, [work, text]] of Object.entries(thrown)) {
    const job = await outcome(name, work);
    assert.equal(job.state, "failed", name);
    assert.match(job.error, text, name);
  }
});

test("what JSON would change is refused by its name", async () => {
  const user = {};
  const payloads = [
    [{ user: { age: NaN } }, /^payload\.user\.age is NaN$/], [[1, undefined], /^payload\[1\] is undefined$/],
    [{ at: new Date("soon") }, /^payload\.at is an invalid date$/], [{ name: "\ud83d" }, /^payload\.name has half of a surrogate/],
    [{ run() {} }, /^payload\.run is a function$/], [{ row: Promise.resolve(1) }, /^payload\.row is a Promise$/],
    [new Map([[1, 2]]), /^payload is a Map$/], [circular, /^payload\.self contains itself$/], [{ n: 1n }, /^payload\.n is a bigint$/],
    [new Uint8Array(2), /^payload is a Uint8Array$/],
  ];
  for (const [payload, message] of payloads) await assert.rejects(client.add(payload), { name: "TypeError", message });
  const options = [
    [{ delayMs: user.minutes * 60_000 }, /^delayMs is NaN$/], [{ runAt: new Date(user.remindAt) }, /^runAt is an invalid date$/],
    [{ backoff: { initialMs: NaN } }, /^backoff\.initialMs is NaN$/], [{ tags: { a: "\udc00" } }, /^tags\.a has half/],
    [{ dependsOn: [user] }, /^dependsOn\[0\] is undefined$/],
  ];
  for (const [option, message] of options) await assert.rejects(client.add(1, option), { name: "TypeError", message });
  for (const concurrency of [NaN, 0, "4"]) assert.throws(() => new Worker("a", () => 1, { client, concurrency }), /^TypeError: concurrency must/);
  assert.throws(() => new Client({ timeoutMs: NaN }), /timeoutMs must/);
  await assert.rejects(client.wait("a", { timeoutMs: NaN }), /timeoutMs must/);
});

// Situation: an id comes from a form. Claim: it names a job or nothing, never another path, header or server.
test("an id is never syntax", async () => {
  await client.add("kept", { queue: "syntax", id: "kept" });
  for (const id of ["x HTTP/1.1\r\nX: y\r\n\r\n", "kept?wait_ms=1", "../../queues/syntax", "kept\n", "%2e%2e", "ä"]) {
    await assert.rejects(client.get(id), { code: "invalid_argument" }, id);
  }
  for (const id of ["", ".", ".."]) await assert.rejects(client.get(id), /invalid job id/);
  for (const path of ["@127.0.0.1:1/", "/work/get/a b", "/work/get/a\r\nb"]) await assert.rejects(client.call("GET", path), /invalid API path/);
  for (const address of ["http://a@b", "http://a/b#c", "http://a?b", "ftp://a", "a b"]) {
    assert.throws(() => new Client({ addresses: address }), /invalid server address/);
  }
  assert.throws(() => new Client({ accessToken: "a\r\nX: y" }), /access token/);
  assert.equal((await client.get("kept")).state, "pending");
});
