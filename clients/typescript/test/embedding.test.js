// The client shares its process with web servers, frameworks, bundlers and fake timers.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";

import { buildSync } from "esbuild";
import { App, Client } from "quorate";

import { startProgram } from "./program.js";
import { freePort, startClosedServer } from "./server.js";

let [server, client] = [];

before(async () => {
  server = await startClosedServer();
  client = new Client({ patienceMs: 20_000 });
});

after(() => server.stop());

describe("after SIGTERM", { concurrency: true }, () => {
  const listen = (where) => `const web = require("http").createServer().listen(${JSON.stringify(where)});`;
  const onPort = async () => listen({ port: await freePort(), host: "127.0.0.1" });
  const [KILLED, EXITED] = [[null, "SIGTERM"], [0, null]];
  const framework = `setInterval(() => {}, 1000); process.once("SIGTERM", () => setTimeout(() => process.kill(process.pid), 400));`;
  const cases = [
    ["a web server ends", onPort, "", KILLED],
    ["a server on a Unix socket ends", () => listen(join(server.folder, "web")), "", KILLED],
    ["a framework's repeated signal waits for the job", () => framework, "", KILLED],
    ["a plain worker finishes a long cleanup", () => "", "await sleep(2200);", EXITED],
    ["the program's own handler decides", async () => `${await onPort()} process.on("SIGTERM", () => {});`, "await sleep(2200); web.close();", EXITED],
    ["a `once` handler decides", async () => `${await onPort()} process.once("SIGTERM", () => {});`, "await sleep(2200); web.close();", EXITED],
  ];
  cases.forEach(([name, setup, cleanup, end], index) => test(name, async (context) => {
    const job = await client.add(1, { queue: `signal${index}` });
    const program = startProgram(context, `const sleep = require("timers/promises").setTimeout; ${await setup()}
      new (require("quorate").Worker)("signal${index}", () => { process.kill(process.pid); return sleep(600); })
        .run().then(async () => { ${cleanup} console.log("cleaned up"); });`);
    assert.deepEqual(await program.ended, end, program.output);
    assert.match(program.output, /cleaned up/);
    assert.equal((await client.get(job.id)).state, "completed");
  }));
});

test("a doubled Ctrl-C doesn't end the cleanup of a program with a `once` handler", async (context) => {
  await client.add(1, { queue: "doubled" });
  const program = startProgram(context, `const sleep = require("timers/promises").setTimeout;
    process.once("SIGINT", () => {});
    new (require("quorate").Worker)("doubled", () => { for (const _ of [1, 2]) process.kill(process.pid, "SIGINT"); return sleep(100); })
      .run().then(() => sleep(2200));`);
  assert.deepEqual(await program.ended, [0, null], program.output);
});

test("hooks surround a worker's jobs, and an option leaves signals alone", async () => {
  const [app, seen, handlers] = [new App(), [], process.listenerCount("SIGTERM")];
  await app.task("hooked", () => { seen.push(process.listenerCount("SIGTERM")); worker.stop(); }).add();
  app.onStart(async () => { await client.count(); seen.push("start"); });
  app.onStop(() => seen.push("stop"));
  app.onStop(() => { throw new Error("can't close"); });
  const worker = app.worker({ handleSignals: false });
  await assert.rejects(worker.run(), /can't close/);
  await assert.rejects(app.run({ onStart() { throw new Error("can't open"); } }), /can't open/);
  assert.deepEqual(seen, ["start", handlers, "stop", "start"]);
});

test("a call survives a blocked event loop", async (context) => {
  const program = startProgram(context, `new (require("quorate").Client)({ patienceMs: 2000 }).add(1);
    setImmediate(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2100));`);
  assert.deepEqual(await program.ended, [0, null], program.output);
});

test("calls and their timeouts work with a frozen clock", async (context) => {
  const program = startProgram(context, `const { Client } = require("quorate");
    require("node:test").mock.timers.enable();
    performance.now = () => 0;
    new Client().add(1, { queue: "frozen" }).then((job) => job.result({ timeoutMs: 50 })).catch(console.log);`);
  await program.prints("is still pending after");
});

test("a minified bundle keeps the names of errors, and has no call that webpack rewrites", async (context) => {
  const contents = `import { App, ApiError } from "quorate"; new App().task("send", () => {}); console.log(new ApiError({}).name);`;
  const options = { bundle: true, minify: true, platform: "node", write: false, tsconfigRaw: {} };
  const [{ text }] = buildSync({ ...options, stdin: { contents, resolveDir: import.meta.dirname } }).outputFiles;
  assert.ok(!/\.createRequire|@opentelemetry/.test(text));
  const program = startProgram(context, text);
  assert.deepEqual([await program.ended, program.output], [[0, null], "ApiError\n"]);
});

test("an invalid name warns at the definition, and stops the worker", async () => {
  for (const [type, queue] of [["x".repeat(65)], ["mail:send"], ["send", "shop:mail"]]) {
    const warnings = [];
    const app = new App({ onWarning: (message) => warnings.push(message) });
    app.task(type, () => 1, { queue });
    assert.ok(warnings[0].includes(type));
    await assert.rejects(app.run(), { message: warnings[0] });
  }
});

test("an add refuses collections that would lose repeated values", async () => {
  const [task, form] = [new App().task("form", (input) => input), new FormData()];
  for (const item of ["1", "2"]) form.append("item", item);
  for (const values of [form, new URLSearchParams(form), new Headers(form)]) {
    await assert.rejects(task.add({ values }), TypeError);
    await assert.rejects(client.add({ values }), TypeError);
  }
});
