// The promises of a task that need no server: values, names, contexts and tests. `workers.test.js` has the others.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { isDeepStrictEqual, promisify } from "node:util";
import { runInNewContext, runInThisContext } from "node:vm";
import { Worker as Thread } from "node:worker_threads";

import * as fc from "fast-check";
import { App, Client, Worker } from "quorate";

import "./server.js";

const SEEDED = { seed: 48, numRuns: 500 };
const folder = mkdtempSync(join(tmpdir(), "quorate-promises-"));
after(() => rmSync(folder, { recursive: true }));

const app = new App();
let arrived;
const take = app.task("take", (input) => { arrived = input; });
const arrive = async (input) => { await app.inline(() => take.add(input)); return arrived; };

class Money { constructor(cents) { this.cents = cents; } get euros() { return this.cents / 100; } }
class Rows extends Array {}

/** A value without the differences that count as none: omitted `undefined`, -0, and a missing prototype. */
function normal(value) {
  if (Object.is(value, -0)) return 0;
  if (value === null || typeof value !== "object") return value;
  const parent = Object.getPrototypeOf(value);
  if (parent === Array.prototype) return value.map(normal);
  if (parent !== null && parent !== Object.prototype) return value;
  return Object.fromEntries(Object.entries(value).filter(([, inner]) => inner !== undefined).map(([key, inner]) => [key, normal(inner)]));
}

test("all of JSON's own values arrive equal", () => fc.assert(fc.asyncProperty(fc.jsonValue({ stringUnit: "binary" }), async (value) => {
  assert.deepEqual(normal(await arrive(value)), normal(value));
}), SEEDED));

test("a value is refused exactly if it wouldn't come back equal", () => {
  const others = [fc.double(), fc.string(), fc.boolean(), fc.constantFrom(null, undefined, new Money(1), Buffer.from("a"), new URL("http://a"))];
  const anything = fc.anything({
    values: others, maxDepth: 2, maxKeys: 3, withBigInt: true, withBoxedValues: true, withDate: true, withMap: true, withSet: true,
    withNullPrototype: true, withSparseArray: true, withTypedArray: true,
  });
  const comesBack = (value) => {
    try { return isDeepStrictEqual(JSON.parse(JSON.stringify({ value })), normal({ value })); } catch { return false; }
  };
  return fc.assert(fc.asyncProperty(anything, async (value) => {
    if (comesBack(value)) assert.deepEqual(normal(await arrive(value)), normal(value));
    else await assert.rejects(arrive(value), { name: "TypeError", message: /^take: input/ });
  }), SEEDED);
});

test("a refusal names the path and the kind", async () => {
  const circular = {};
  circular.self = circular;
  const refused = [
    [{ due: new Date(0) }, ".due is a Date"], [[Buffer.from("a")], "[0] is a Buffer"], [{ a: { b: new Money(1) } }, ".a.b is a Money"],
    [Rows.of(1), " is a Rows"], [{ toJSON: () => 1 }, " has a `toJSON`"], [{ [Symbol("a")]: 1 }, " has a symbol as a key"],
    [/a/.exec("a"), " is an array with properties"], [[undefined], "[0] is undefined"], [Object.create({ a: 1 }), " is a value with a prototype"],
    [circular, ".self contains itself"], [{ error: new RangeError("a") }, ".error is a RangeError"], ["\ud83d", " has half of a surrogate pair"],
  ];
  for (const [input, told] of refused) assert.throws(() => take.job(input), ({ message }) => message.startsWith(`take: input${told},`), told);
  assert.throws(() => app.task("since", (at) => at, { cron: "@daily", payload: new Date() }), /since: input is a Date/);
  assert.deepEqual(await arrive(runInNewContext("({ a: [{}] })")), { a: [{}] });
});

test("an instance of a class that has only fields arrives as an object", async () => {
  class Named { name = "a"; }
  class Order extends Named { lines = [new Named()]; }
  assert.deepEqual(await arrive(new Order()), { name: "a", lines: [{ name: "a" }] });
  class Price extends Money {}
  for (const input of [new Price(1), new (class extends Map {})()]) assert.throws(() => take.job(input), TypeError);
});

test("the tag for `undefined` takes no slot that a job needs, and isn't passed on", () => {
  const tags = Object.fromEntries(Array.from({ length: 16 }, (_, n) => [`t${n}`, "a"]));
  assert.deepEqual(take.job(undefined, { tags }).tags, tags);
  const { tags: marked } = take.job(undefined, null);
  assert.deepEqual([marked, take.job(null, { tags: marked }).tags], [{ "quorate.input": "undefined" }, {}]);
});

test("a parameter takes its default only for `undefined`", async () => {
  const limit = app.task("limit", (count = 10) => [count]);
  const results = await app.inline(() => Promise.all([undefined, null].map(async (input) => (await limit.add(input)).result())));
  assert.deepEqual(results, [[10], [null]]);
  assert.equal(app.task("bare", () => 1).job().tags, undefined);
});

test("a job's option wins over the task's, unless it is `undefined`", () => {
  const task = app.task("options", () => 1, { queue: "mail", runMaxMs: 1000 });
  const { queue, runMaxMs } = task.job(undefined, { queue: undefined, runMaxMs: 60_000 });
  assert.deepEqual([queue, runMaxMs], ["mail", 60_000]);
});

test("a factory can't make two tasks of one type", async () => {
  const taskFor = (shop) => app.task("sync", () => shop);
  const first = taskFor("test");
  assert.throws(() => taskFor("live"), /two tasks of the type sync \(in .*promises\.test\.js\)/);
  await nextTurn();
  assert.throws(() => taskFor("live"), /two tasks/);
  assert.equal(await app.inline(async () => (await first.add()).result()), "test");
});

const require = createRequire(import.meta.url);
let loads = 0;
/** Ways to load a module again. Each module finds its app in `globalThis.reloaded`. */
const LOADERS = {
  mjs: (file) => import(`${pathToFileURL(file)}?t=${++loads}`),
  cjs: (file) => { delete require.cache[file]; require(file); },
  // As Vite does.
  ts: async (file, text) => { await nextTurn(); await runInThisContext(`async () => { ${text} }`, { filename: file })(); },
};

for (const [ending, loader] of Object.entries(LOADERS)) {
  test(`a module that is loaded again replaces only its own tasks and hooks: ${ending}`, async () => {
    const own = globalThis.reloaded = new App();
    own.define = (type, work) => own.task(type, work);
    own.seen = [];
    const load = async (name, text) => {
      const file = join(folder, `${name}.${ending}`);
      writeFileSync(file, text);
      await loader(file, text);
    };
    const hook = (name) => `reloaded.around((_, next) => { reloaded.seen.push("${name}"); return next(); });`;
    for (const version of [1, 2, 2]) {
      await load("mail", `reloaded.send = reloaded.define("send", () => ${version}); ${hook(`a${version}`)} ${hook(`b${version}`)}`);
    }
    await assert.rejects(load("other", `reloaded.define("send", () => 3);`), /two tasks of the type send/);
    await assert.rejects(load("loop", `for (const n of [1, 2]) reloaded.task("loop", () => n);`), /two tasks of the type loop/);
    assert.deepEqual([await own.inline(async () => (await own.send.add()).result()), own.seen], [2, ["a2", "b2"]]);
  });
}

test("a module that waits between two hooks keeps both", async () => {
  const own = globalThis.reloaded = Object.assign(new App(), { seen: [], nextTurn });
  const hook = (name) => `reloaded.around((_, next) => { reloaded.seen.push("${name}"); return next(); });`;
  await LOADERS.ts(join(folder, "waits.ts"), `${hook("a")} await reloaded.nextTurn(); ${hook("b")}`);
  await own.inline(() => own.task("waits", () => 1).add());
  assert.deepEqual(own.seen, ["a", "b"]);
});

test("a function that a call doesn't run is refused", async () => {
  for (const work of [function* () {}, async function* () {}, function* () {}.bind(null)]) {
    assert.throws(() => app.task("yields", work), /yields is a generator/);
    assert.throws(() => new Worker("a", work), /is a generator/);
  }
  const wrapped = app.task("wrapped", () => (function* () {})());
  await assert.rejects(app.inline(() => wrapped.add()), /wrapped has returned a generator/);
});

test("inline, a job sees the test's context and leaves nothing behind", async () => {
  const [transaction, seen] = [new AsyncLocalStorage(), []];
  const task = app.task("context", (rows) => {
    seen.push([transaction.getStore(), rows.length]);
    transaction.enterWith("job");
    if (rows.push(1) && seen.length < 2) throw new Error("again");
  });
  await transaction.run("test", () => app.inline(async () => {
    const adding = task.add([]);
    assert.equal(transaction.getStore(), "test");
    await adding;
  }));
  assert.deepEqual(seen, [["test", 0], ["test", 0]]);
});

test("inline, a time limit ends each attempt", async () => {
  const signals = [];
  const hangs = app.task("hangs", (_, { signal }) => new Promise(() => signals.push(signal)), { runMaxMs: 60_000, maxAttempts: 2 });
  await assert.rejects(app.inline(() => hangs.add(1, { runMaxMs: 100 })), /time limit of 100 ms/);
  assert.deepEqual(signals.map(({ aborted }) => aborted), [true, true]);
});

test("inline, no client reaches its server", async () => {
  const settings = { addresses: "127.0.0.1:1", patienceMs: 0 };
  const [own, other] = [new App(settings), new App(settings)];
  const [here, there, kept] = [own.task("here", () => 1), other.task("there", () => 2), own.client];
  let [late, endFirst] = [];
  const first = own.inline(() => new Promise((resolve) => { endFirst = resolve; }));
  await own.inline(async () => {
    for (const call of [() => there.add(), () => kept.cancelAll({}), () => new Client(settings).claim()]) {
      await assert.rejects(call, /`inline` reaches no server: read `app.client` inside/);
    }
    endFirst();
    await first;
    assert.equal(await (await here.add()).result(), 1);
    assert.deepEqual(await other.inline(() => Promise.all([here, there].map(async (task) => (await task.add()).result()))), [1, 2]);
    late = nextTurn().then(async () => (await here.add()).result());
  });
  assert.equal(await late, 1);
  assert.equal(own.client, kept);
});

test("inline, no child process or thread reaches its server", async () => {
  const settings = { addresses: "127.0.0.1:1", patienceMs: 0 };
  const program = `new (require(${JSON.stringify(require.resolve("quorate"))}).Client)(${JSON.stringify(settings)}).add(1)`;
  await app.inline(async () => {
    await app.inline(() => undefined);
    await assert.rejects(promisify(execFile)(process.execPath, ["-e", program]), /`inline` has started reaches no server/);
    assert.match((await once(new Thread(program, { eval: true }), "error"))[0].message, /`inline` has started reaches no server/);
  });
  assert.equal(process.env.QUORATE_TEST_SERVER, undefined);
});
