// Trace tags, `quorate/otel`, and the NestJS example.

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, before, test } from "node:test";

import * as api from "@opentelemetry/api";
import { BatchSpanProcessor, InMemorySpanExporter, SimpleSpanProcessor } from "@opentelemetry/sdk-trace";
import { buildSync } from "esbuild";
import { App, Client, currentJob, Retry } from "quorate";
import { instrument } from "quorate/otel";

import { registerSdk } from "./otel-sdk.js";
import { startProgram } from "./program.js";
import { freePort, startClosedServer, until } from "./server.js";

let [server, client] = [];

before(async () => {
  server = await startClosedServer();
  client = new Client({ patienceMs: 20_000 });
});

after(() => server.stop());

test("trace tags that don't fit are dropped", async () => {
  const app = new App();
  app.tags(() => ({ baggage: "ü".repeat(129), tracestate: "s", traceparent: "p", "sentry-trace": null }));
  const task = app.task("tagged", (input) => input, { queue: "tags" });
  const kept = async (input, length, unique) => {
    const { id } = await task.add(input, { unique, tags: Object.fromEntries(Array.from({ length }, (_, n) => [n, ""])) });
    return Object.keys((await client.get(id)).tags).slice(length).join();
  };
  const tags = await Promise.all([kept(1, 0), kept(1, 15), kept(1, 16), kept(1, 15, "key"), kept(undefined, 15)]);
  assert.deepEqual(tags, ["traceparent,tracestate", "traceparent", "", "unique", "quorate.input"]);
});

test("`app.tags` drops only the running job's `unique` and `schedule`", async () => {
  const [app, tags] = [new App(), { schedule: "weekly", unique: "u", user: "ann" }];
  app.tags(() => currentJob()?.job.tags ?? tags);
  const task = app.task("passed", (n) => task.job(n).tags);
  assert.deepEqual([task.job(1).tags, await app.inline(async () => (await task.add(1)).result())], [tags, { user: "ann" }]);
});

test("jobs continue the trace of their add, with its state and baggage", { timeout: 60_000 }, async () => {
  const [app, exporter] = [new App(), new InMemorySpanExporter()];
  instrument(app);
  await app.client.add(1, { queue: "before-the-sdk" });
  registerSdk(new BatchSpanProcessor({ exporter, scheduledDelayMillis: 600_000 }));
  const last = app.task("last", () => { worker.stop(); return api.propagation.getActiveBaggage().getEntry("user").value; }, { queue: "b" });
  const first = app.task("first", (_, job) => {
    if (job.attempt < 3) throw job.attempt === 1 ? new Retry("busy") : new RangeError("no");
    return job.complete(1, [last.job(1, { id: "last" })]);
  }, { queue: "a", backoff: { initialMs: 1 } });
  const request = { traceparent: `00-${"a".repeat(32)}-${"b".repeat(16)}-01`, tracestate: "vendor=1", baggage: "user=ann" };
  const { id } = await api.context.with(api.propagation.extract(api.ROOT_CONTEXT, request), () => first.add());
  const worker = app.worker();
  await worker.run();
  const spans = exporter.getFinishedSpans();
  assert.deepEqual(
    spans.map(({ name, attributes }) => `${name} ${attributes["error.type"] ?? "ok"}`),
    ["send a ok", "process a ok", "process a RangeError", "send b ok", "process a ok", "process b ok"],
  );
  for (const span of spans) assert.deepEqual([span.spanContext().traceId, span.spanContext().traceState.get("vendor")], ["a".repeat(32), "1"]);
  const [send, { kind, links, attributes }] = spans;
  assert.deepEqual([kind, links[0].context.spanId, attributes["messaging.message.id"]], [api.SpanKind.CONSUMER, send.spanContext().spanId, id]);
  assert.equal((await client.get("last")).result, "ann");
});

/** An instrumented app, and the spans that have ended. */
function traced() {
  const [app, exporter] = [new App({ patienceMs: 20_000 }), new InMemorySpanExporter()];
  api.trace.disable();
  registerSdk(new SimpleSpanProcessor({ exporter }));
  instrument(app);
  return { app, spans: exporter.getFinishedSpans() };
}

test("explicit trace tags are kept, and those that a job passes on are replaced", async () => {
  const { app } = traced();
  app.tags(() => currentJob()?.job.tags ?? {});
  const task = app.task("own", async (n) => { if (n > 0) await task.add(0); });
  const [traceparent, other] = ["a", "c"].map((digit) => `00-${digit.repeat(32)}-${"b".repeat(16)}-01`);
  const request = { traceparent: other, tracestate: "v=1", baggage: `sentry-release=${"x".repeat(240)},user=ann,tenant=1` };
  await api.context.with(api.propagation.extract(api.ROOT_CONTEXT, request), () => app.inline(async (added) => {
    await task.add(1, { tags: { traceparent, baggage: "tenant=2" } });
    assert.deepEqual(added[0].tags, { traceparent, baggage: "tenant=2,user=ann" });
    assert.match(added[1].tags.traceparent, /^00-a{32}-(?!b{16})/);
  }));
});

test("the span of a merged add has the id of the job that exists", async () => {
  const { app, spans } = traced();
  const { id } = await app.client.add(1, { unique: "merged" });
  await app.client.add(1, { unique: "merged" });
  await app.client.addBatch([{ payload: 1, unique: "merged" }]);
  assert.deepEqual(spans.map(({ attributes }) => attributes["messaging.message.id"]), [id, id, id]);
});

test("long trace lists keep their important members, and spans name the server and the version", async () => {
  const { app, spans } = traced();
  const baggage = `sentry-release=${"b".repeat(230)},sentry-sample_rate=0.5,sentry-sampled=true`;
  const { id } = await app.client.add(1, { tags: { baggage, tracestate: `a=1,b=${"x".repeat(255)}` } });
  const [{ tags }, [{ attributes, instrumentationScope }]] = [await client.get(id), spans];
  assert.deepEqual([tags.baggage, tags.tracestate], ["sentry-sample_rate=0.5,sentry-sampled=true", "a=1"]);
  assert.deepEqual([attributes["server.address"], attributes["server.port"]], ["127.0.0.1", server.port]);
  assert.match(instrumentationScope.version, /^\d+\./);
});

test("`job.fail` makes the span an error", async () => {
  const { app, spans } = traced();
  await app.inline(() => app.task("failing", (_, job) => job.fail("no"), { maxAttempts: 1 }).add());
  assert.deepEqual(spans[0].status, { code: api.SpanStatusCode.ERROR, message: "no" });
});

test("an id can be repeated from another trace", async () => {
  const { app } = traced();
  for (const isRepeat of [false, true]) assert.equal((await app.client.add(1, { id: "retraced" })).isDuplicate, isRepeat);
});

test("a program that only adds exports its spans before it exits", async (context) => {
  const program = startProgram(context, `const sdk = require("@opentelemetry/sdk-trace"), client = new (require("quorate").Client)();
    require("./otel-sdk.js").registerSdk(new sdk.BatchSpanProcessor({ exporter: new sdk.ConsoleSpanExporter() }));
    require("quorate/otel").instrument(client);
    client.addBatch([{}, {}]);`);
  assert.deepEqual(await program.ended, [0, null]);
  assert.match(program.output, /send default[^]*message_count/);
});

test("the NestJS example retries a job in its request's trace, and finishes it after SIGTERM", async (context) => {
  const entryPoints = [join(import.meta.dirname, "../../../examples/nestjs/main.ts")];
  const [{ text }] = buildSync({ entryPoints, bundle: true, platform: "node", packages: "external", write: false }).outputFiles;
  const PORT = await freePort();
  const program = startProgram(context, text, { PORT });
  await program.prints("successfully started");
  const url = `http://127.0.0.1:${PORT}/signups`;
  const response = await until("it listens", () => fetch(url, { method: "POST", body: new URLSearchParams({ email: "ann" }) }).catch(() => false));
  const { job } = await response.json();
  await program.prints("sending to ann");
  program.child.kill("SIGTERM");
  assert.deepEqual(await program.ended, [null, "SIGTERM"]);
  const { result, attempt, tags } = await client.get(job);
  assert.deepEqual([result, attempt], ["sent to ann", 2]);
  // HTTP is instrumented, and the worker's requests still have no spans.
  const spans = ["POST (ok)", "process mail (ok)", "process mail (the mail server is busy)", "send mail (ok)"];
  assert.deepEqual(program.output.match(/^trace .*/gm).sort(), spans.map((span) => `trace ${tags.traceparent.split("-")[1]}: ${span}`));
});
