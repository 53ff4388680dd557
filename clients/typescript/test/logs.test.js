// The output of jobs.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { App, Client } from "quorate";

import { startProgram } from "./program.js";
import { until } from "./server.js";
import { client, server, shareServer } from "./shared.js";

shareServer(() => ({ addresses: server.url }));

const start = (t, text) => startProgram(t, `const { App, Client } = require("quorate"); ${text}`, { QUEUE_ADDR: server.url });

test("each attempt has its lines, without colours and tokens", async () => {
  const app = new App({ addresses: server.url });
  const task = app.task("lines", (_, job) => {
    job.log(`attempt ${job.attempt}`);
    job.log(`\x1b[31m${process.env.QUEUE_ACCESS_TOKEN.split("_").at(-1)}\x1b[0m \ud83d\n`);
    if (job.attempt === 1) throw new Error("not captured");
  }, { queue: "lines" });
  const worker = app.worker({ onWarning: () => undefined });
  const [working, job] = [worker.run(), await task.add()];
  await job.result();
  worker.stop();
  await working;
  const second = "attempt 2\n*** \ufffd\n";
  assert.equal(await client.logs(job.id), `attempt 1\n*** \ufffd\n${second}`);
  assert.deepEqual([await client.logs(job.id, { last: true }), await client.logs(job.id, { tail: 2 })], [second, second]);
  assert.deepEqual([await client.deleteLogs(job.id), await client.logs(job.id)], [[], ""]);
  await assert.rejects(client.logs("none"), { code: "not_found" });
  await app.client.close();
  await app.inline(() => task.add());
});

test("a line after the job's end leaves no gap", async () => {
  await client.add(null, { queue: "late" });
  const [job] = await client.claim({ queues: ["late"], max: 2 });
  job.log("\x1b[31mred\x1b[0m");
  await job.complete();
  await client.flushOutput();
  job.log("late");
  const read = () => client.call("GET", `/work/logs/${job.id}`);
  await until("the line is stored", async () => (await read()).pieces.some(({ text }) => text.includes("late")));
  assert.deepEqual((await read()).gaps, []);
});

test("each job captures its own console and error, and its worker sends them before it exits", async (t) => {
  const jobs = await client.addAll(["a", "b"], { queue: "captured", type: "print", maxAttempts: 1 });
  const program = start(t, `
    const app = new App({ logs: true });
    let started = 0;
    app.task("print", async (name) => {
      for (started += 1; started < 2;) await new Promise(setImmediate);
      console.log("from %s", name);
      process.stderr.write("50%\\r100%\\n");
      worker.stop();
      if (name === "b") throw new Error("the cause");
    }, { queue: "captured" });
    const worker = app.worker({ concurrency: 2 });
    worker.run().then(() => process.exit());`);
  await program.ended;
  assert.equal(await client.logs(jobs[0].id), "from a\n100%\n");
  assert.match(await client.logs(jobs[1].id), /^from b\n100%\n.*the cause/);
});

test("the README's pino logger writes into the job's log", async (t) => {
  const [setup] = /^const logger = pino.*/m.exec(readFileSync(new URL("../README.md", import.meta.url), "utf8"));
  const job = await client.add(null, { queue: "pino", type: "print" });
  await start(t, `
    const pino = require("pino");
    ${setup}
    const app = new App({ logs: true });
    app.task("print", () => { logger.info("from pino"); worker.stop(); }, { queue: "pino" });
    const worker = app.worker();
    worker.run().then(() => process.exit());`).ended;
  assert.equal(JSON.parse(await client.logs(job.id)).msg, "from pino");
});

test("output arrives while the function blocks the event loop, and a flood keeps its last line", async (t) => {
  const job = await client.add(null, { queue: "blocked" });
  const program = start(t, `
    new Client().claim({ queues: ["blocked"], waitMs: 20_000 }).then(async ([job]) => {
      job.log("before the loop");
      const signal = require("node:path").join(require("node:os").tmpdir(), "quorate-" + job.id);
      console.log(signal);
      while (!require("node:fs").existsSync(signal)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
      require("node:fs").rmSync(signal);
      for (let n = 0; n < 60; n++) job.log("😀".repeat(49_999) + "x");
      job.log("the cause");
      await job.complete();
      setInterval(() => undefined, 1000);
    });`);
  await until("the line is stored", async () => (await client.logs(job.id)) === "before the loop\n");
  await program.prints(job.id);
  await (await import("node:fs/promises")).writeFile(program.output.trim(), "");
  await until("the last line is stored", async () => (await client.logs(job.id, { tail: 1 })) === "the cause\n");
  const whole = await client.logs(job.id);
  assert.ok(whole.includes("bytes missing …\n") && !whole.includes("\ufffd"));
});

test("a function that logs in a loop doesn't fill the memory", async (t) => {
  await client.add(null, { queue: "loop" });
  const program = start(t, `
    new Client().claim({ queues: ["loop"], waitMs: 20_000 }).then(([job]) => {
      const [line, before] = ["x".repeat(100_000), process.resourceUsage().maxRSS];
      for (let n = 0; n < 8000; n++) job.log(line);
      console.log("grew by", process.resourceUsage().maxRSS - before, "KB");
    });`);
  await program.prints(" KB");
  assert.ok(Number(/grew by (\d+)/.exec(program.output)[1]) < 300_000, `800 MB were logged: ${program.output}`);
});

test("a token is masked when a tick splits it in a progress bar, or when it is written as hex", async (t) => {
  const job = await client.add(null, { queue: "split", type: "print" });
  start(t, `
    const app = new App({ logs: true });
    const token = process.env.QUEUE_ACCESS_TOKEN;
    app.task("print", async (_, job) => {
      for (const [name, colour] of [["plain", ""], ["green", "\\x1b[32m"]]) {
        // One write, so the tick that sends the first line also finds the unfinished one.
        process.stdout.write(name + "\\n\\r50% " + colour + token.slice(0, -24));
        while (!(await app.client.logs(job.id)).includes(name)) await new Promise((resolve) => setTimeout(resolve, 20));
        process.stdout.write(token.slice(-24) + "\\n");
      }
      process.stdout.write(Buffer.from(token + "\\nend\\n").toString("hex"), "hex");
    }, { queue: "split" });
    app.worker().run();`);
  await job.result({ timeoutMs: 30_000 });
  const hidden = `${server.token.slice(0, 56)}***`;
  await until("the output is stored", async () => /end\n|656e640a/.test(await client.logs(job.id)));
  assert.equal((await client.logs(job.id)).replace(/50% \n?/g, ""), `plain\n${hidden}\ngreen\n${hidden}\n${hidden}\nend\n`);
});
