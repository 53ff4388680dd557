// Mistakes of new users, and the messages that correct them. No test here needs a server.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { runInThisContext } from "node:vm";

import { App, Client, JobEnded, Retry, Worker } from "quorate";

import { startProgram } from "./program.js";

const work = () => 1;
const app = new App();
const send = app.task("send", work, { maxAttempts: 2 });
const data = app.task("data", (job) => job.data);
const inJob = (use) => {
  const own = new App();
  return own.inline(() => own.task("own", (_, job) => use(job)).add());
};

test("an unknown option throws, with the right name if there is one", () => app.inline(async () => {
  const { client } = app;
  for (const [mistake, message] of [
    [() => new App({ address: "a" }), /"address" for new App; use addresses/],
    [() => new App({ colour: 1, logs: true }), /"colour" for new App; the options are addresses/],
    [() => new App({ addresses: "a", redis: {} }), /"redis"/],
    [() => new App({ port: 3000 }), /"port" for new App; use addresses/],
    [() => new App({ concurrency: 2 }), /pass it to `app.run`/],
    [() => new Worker("a", work).run({ concurrency: 2 }), /takes no options/],
    [() => app.task("a", work, { removeOnComplete: true }), /remove it/],
    [() => app.task("a", work, { type: "b" }), /unknown option "type"/],
    [() => send.add(1, { type: "other" }), /doesn't take the options type/],
    [() => send(1, { delayMs: 1 }), /runs it now/],
    [() => new App({ timeout: 2 }), /use timeoutMs \(milliseconds\)/],
    [() => new App("mail", { connection: {} }), /only an object of options/],
    [() => new Client("http://127.0.0.1:1"), /addresses:/],
    [() => new Client({ access_token: "a" }), /use accessToken/],
    [() => new Worker("a", work, { connection: {} }), /set QUEUE_ADDR/],
    [() => new Worker("a", work, { limiter: {} }), /ratePeriodMs/],
    [() => new Worker("a", "./processor.js"), /needs a function/],
    [() => app.worker({ concurency: 2 }), /use concurrency/],
    [() => app.run({ queue: "a" }), /use queues/],
    [() => app.task("a", work, { attempts: 2 }), /use maxAttempts/],
    [() => app.task("a", work, { repeat: {} }), /use cron/],
    [() => app.task("a", work, { timeoutMs: 2 }), /use runMaxMs/],
    [() => app.task("a", work, { backoff: 5 }), /initialMs: 1000/],
    [() => app.task("a", work, { retryForMs: 5, maxAttempts: 2 }), /pass one of them/],
    [() => app.inline(work, { signals: {} }), /use messages/],
    [() => send.add(1, { countdown: 2 }), /use delayMs \(milliseconds\)/],
    [() => send.add(1, { delayMs: new Date() }), /not a Date/],
    [() => send.add(1, { backoff: { type: "fixed", delay: 1 } }), /factor: 1/],
    [() => send.add(1, { backoff: { initial_ms: 1 } }), /use initialMs/],
    [() => send.add(1, { backoff: { most: 1 } }), /use maxMs/],
    [() => send.add(1, { dependsOn: { id: "gone" } }), /`dependsOn` names gone/],
    [() => send.add("send", {}, { delay: 1 }), /no job name/],
    [() => send.add(1, 5000), /delayMs: 5000/],
    [() => send.delay(1), /task\.add/],
    [() => client.add("send", { to: "a" }), /without a job name/],
    [() => client.addBatch([{ data: 1 }]), /payload/],
    [() => client.addBatch(send.job(1)), /a list of jobs/],
    [() => client.retry("a", { ignore_dependencies: true }), /use ignoreDependencies/],
    [() => client.count({ status: "failed" }), /use state/],
    [() => client.setSchedule("a", { pattern: "@daily" }), /use cron/],
    [() => client.setQueue("a", { concurrency: 1 }), /use maxLeased/],
    [async () => (await send.add()).result({ timeout: 1 }), /use timeoutMs/],
    [() => new Retry("a", 1, { pauseShare: 1 }), /use pauseShareMs/],
    [() => inJob((job) => job.fail("a", { retryIn: 1 })), /use retryInMs/],
    [() => inJob((job) => job.release(1, { reasn: "a" })), /use reason/],
  ]) await assert.rejects(async () => mistake(), { message }, String(mistake));
}));

test("a claim with `most` throws with the right name", async () => {
  const client = new Client({ addresses: "127.0.0.1:1", accessToken: "mock" });
  await assert.rejects(client.claim({ most: 2 }), { name: "TypeError", message: /"most" for a claim; use max$/ });
});

test("any other mistake is tolerated, and warns once", (context) => app.inline(async () => {
  const { mock } = context.mock.method(console, "warn", work);
  for (const [use, message] of [
    [() => new Worker("a", work).close?.(), /worker\.stop/],
    [() => app.client.addBulk?.([]), /addBatch/],
    [() => inJob((job) => { job.updateProgress ??= job.progress; job.updateProgress(1); }), /job\.progress/],
    [() => new App({ logs: "true" }), /must be of type boolean/],
    [() => new App().task("a", work, { timeZone: "UTC" }), /ignores timeZone without cron/],
    [() => send.add(1, 5), /second argument/],
    [() => data.add({ to: "a" }), /\(data, job\)/],
    [() => { const running = app.run({ concurency: 1 }); running.on?.(); return assert.rejects(running); }, /onError/],
    [() => new Retry(5000), /a reason and a delay/],
    [() => app.client.addAll([{ name: "a", data: 1, opts: {} }], { type: "send" }), /addBatch/],
    [() => inJob((job) => { job.data ??= 1; assert.equal(job.data, 1); }), /job\.payload/],
  ]) {
    await use();
    await use();
    assert.deepEqual(mock.calls.map(({ arguments: [line] }) => message.test(line) || line), [true], String(use));
    mock.resetCalls();
  }
  await Promise.all([1, 2].map(send.add));
  await Promise.all(Array.from(Array(1001).fill(1), send.add));
}));

test("a worker that is never run says so", async (context) => {
  const program = startProgram(context, `new (require("quorate").Worker)("mail", () => 1);`);
  await program.ended;
  assert.match(program.output, /call `await worker.run\(\)`/);
});

test("retryForMs becomes attempts and a backoff, and a call's limit replaces the task's", () => app.inline(async (added) => {
  for (const retryForMs of [3000, 3_600_000, 5 * 86_400_000]) await send.add(1, { retryForMs });
  await app.task("long", work, { retryForMs: 60_000 }).add(1, { maxAttempts: 1 });
  assert.deepEqual(added.map(({ raw }) => [raw.max_attempts, raw.backoff?.max_ms]), [[3, 300_000], [21, 300_000], [730, 600_000], [1, undefined]]);
  for (const backoff of [{ maxMs: 1000 }, { factor: 1 }]) await assert.rejects(send.add(1, { retryForMs: 3_600_000, backoff }), /1000 attempts/);
}));

test("an earlier error isn't shown as the reason for a cancellation", () => {
  const messageOf = (state) => new JobEnded({ id: "a", state, error: "no", attempts: [{ error: "no" }] }).message;
  assert.deepEqual(["failed", "cancelled"].map(messageOf), ["job a failed: no", "job a was cancelled; an earlier attempt failed with no"]);
});

test("under Turbopack, only a reloaded module replaces its task", async (context) => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-next-"));
  context.after(() => rmSync(folder, { recursive: true }));
  mkdirSync(join(folder, "server/chunks"), { recursive: true });
  const [own, filename] = [new App(), join(folder, "server/chunks/root.js")];
  const idOf = (name) => `[project]/${name}.js [app-route] (ecmascript)`;
  const source = (version) => `((__turbopack_context__) => {\nreturn __turbopack_context__.task("send", () => ${version});\n})`;
  const chunk = `[${["tasks", "other"].map((name) => `"${idOf(name)}",${source(1)}`)}]`;
  writeFileSync(filename, chunk);
  const [, tasks, , other] = runInThisContext(chunk, { filename });
  const edited = (name) => runInThisContext(source(2), { filename: `file://${filename}?${new URLSearchParams({ id: idOf(name) })}` });
  const instantiate = runInThisContext("(module, app) => module(app)", { filename: "[turbopack]_runtime.js" });
  const load = async (module) => { await nextTurn(); return instantiate(module, own); };
  const task = await load(tasks);
  writeFileSync(filename, `\n\n\n${chunk}`);
  for (const module of [tasks, edited("tasks"), edited("tasks")]) await load(module);
  for (const module of [other, edited("other")]) await assert.rejects(load(module), /two tasks of the type send \(in tasks.js and other.js\)/);
  assert.equal(await own.inline(async () => (await task.add()).result()), 2);
});
