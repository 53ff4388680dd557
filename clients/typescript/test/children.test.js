// Child jobs and batches: users' programs first, on a server and inline, and then the rules that those don't reach.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { ApiError, App, ChildFailed, JobEnded, OutcomeUnknown, Refuse, StepFailed, WaitTimedOut, Worker } from "quorate";

import { until } from "./server.js";
import { client, server, shareServer } from "./shared.js";

const [WORKFLOW, SOON] = [{ workflow: true }, { timeoutMs: 30_000 }];
const full = (code) => new ApiError({ error: "There is no space.", code, retryable: true });

shareServer();

const raise = (error) => { throw error; };
const range = (length) => Array.from({ length }, (_, index) => index);
const reaches = (id, holds) => until(`${id}: ${holds}`, () => client.get(id).then((job) => holds(job) && job));
const childrenOf = (id) => client.count({ tags: { "quorate.parent": id } });
async function all(iterable) {
  const values = [];
  for await (const value of iterable) values.push(value);
  return values;
}

let queues = 0;
/** An app whose tasks have a queue of their own. `intercept(verb, send, body)` makes its calls, and `run` starts a worker with one slot. */
function setUp(context, { intercept, ...settings } = {}) {
  const [queue, warnings] = [`q${queues++}`, []];
  const app = new App({ onWarning: (message) => warnings.push(message), onError: () => undefined, onInfo: () => undefined, ...settings });
  const define = app.task.bind(app);
  app.task = (type, work, options) => define(type, work, { queue, maxAttempts: 3, backoff: { initialMs: 1 }, ...options });
  if (intercept) {
    const call = app.client.call.bind(app.client);
    app.client.call = async (method, path, body, options) => intercept(path.split(/[/?]/)[2], (sent = body) => call(method, path, sent, options), body);
  }
  const run = (options) => {
    const worker = app.worker(options);
    const working = worker.run();
    context.after(() => { worker.stop(); return working.then(() => app.client.close()); });
  };
  /** Runs a function as a workflow. */
  const start = (work, options) => {
    const parent = app.task("parent", (_, job) => work(job), { ...WORKFLOW, ...options });
    run();
    return parent.add();
  };
  return { app, queue, warnings, run, start, double: app.task("double", (n) => n * 2) };
}

/** Each program defines its tasks, and returns the function that uses them. */
const PROGRAMS = {
  "a sweep picks the best of its random parameters"(app) {
    const train = app.task("train", ({ rate }) => ({ rate, loss: Math.abs(rate - 0.5) }));
    const sweep = app.task("sweep", async (count, job) => {
      const rates = await job.step("sample", () => [...range(count).map(Math.random), 0.5]);
      const runs = await all((await job.gather("train", rates.map((rate) => train.job({ rate })))).results());
      assert.deepEqual(runs.map(({ rate }) => rate), rates);
      return runs.sort((one, other) => one.loss - other.loss)[0];
    }, WORKFLOW);
    return async () => assert.deepEqual(await (await sweep.add(20)).result(SOON), { rate: 0.5, loss: 0 });
  },

  "a crawl recurses deeper than there are slots"(app) {
    const crawl = app.task("crawl", async (path, job) => {
      const links = await job.step("fetch", () => (path.length < 2 ? [`${path}a`, `${path}b`] : []));
      return [path, ...(await all((await job.gather("links", links.map((link) => crawl.job(link)))).results())).flat()];
    }, WORKFLOW);
    return async () => assert.deepEqual(await (await crawl.add("")).result(SOON), ["", "a", "aa", "ab", "b", "ba", "bb"]);
  },

  "a parent compensates a failed child in another language"(app) {
    const done = [];
    app.task("ship", ({ item }) => raise(new RangeError(`no ${item}`)));
    const order = app.task("order", async (item, job) => {
      try {
        return await job.call("ship", { type: "ship", queue: job.job.queue, payload: { item } }, { maxAttempts: 1 });
      } catch (error) {
        if (!(error instanceof ChildFailed)) throw error;
        await job.step("refund", () => done.push("refund"));
        return [error instanceof StepFailed, error.step, error.outcome.state, error.outcome.error.split("\n")[0]];
      }
    }, WORKFLOW);
    return async () => assert.deepEqual([await (await order.add("tea")).result(SOON), done], [[true, "ship", "failed", "RangeError: no tea"], ["refund"]]);
  },

  "the README's album is published, and its import reports the failures once"(app) {
    const loaded = [];
    const scan = app.task("scan", (album) => [`${album}-1`, `${album}-2`]);
    const resize = app.task("resize", (image) => `/${image}`);
    const load = app.task("load", (row) => (row < 0 ? raise(new Refuse("negative")) : loaded.push(row) && row));
    const programs = readFileSync(new URL("../README.md", import.meta.url), "utf8").match(/^(const publishAlbum = app|async function importRows)[^]*?(?=```)/gm);
    const { publish, importRows } = new Function("app", "scan", "resize", "load", `${programs.join("")}; return { publish: publishAlbum, importRows };`)(app, scan, resize, load);
    return async () => {
      assert.deepEqual([await (await publish.add("a")).result(SOON), await publish("b")], [["/a-1", "/a-2"], ["/b-1", "/b-2"]]);
      await importRows([1, -2, 3], "import");
      const summary = await importRows([1, -2, 3], "import");
      assert.deepEqual([summary.isDuplicate, await summary.result(SOON), loaded], [true, ["row 1: negative"], [1, 3]]);
      await assert.rejects(importRows([1, 2, 3], "import"), { code: "id_conflict" });
      await assert.rejects(app.client.startBatch([1, -2, 3].map((it) => load.job(it, { queue: "other" })), { id: "import" }), { code: "id_conflict" });
      await assert.rejects(importRows([1], summary.id), { code: "id_conflict" });
      const batch = app.client.batch("import");
      assert.deepEqual(await batch.counts(), { total: 3, added: 3, unfinished: 0, completed: 2, failed: 1, cancelled: 0, expired: 0 });
      await assert.rejects(batch.result(), /1 of 3 children were unsuccessful/);
      await assert.rejects(all(batch.results()), /^ChildFailed: 1 of 3 children of import were unsuccessful: child \w+ failed: negative$/);
      const good = await app.client.startBatch((async function* () { for (const row of [4, 5]) yield load.job(row); })());
      assert.deepEqual([await all(good.results(SOON)), (await good.result()).completed], [[4, 5], 2]);
      assert.equal((await (await app.client.startBatch([])).result(SOON)).total, 0);
    };
  },
};

describe("inline", () => {
  for (const [name, define] of Object.entries(PROGRAMS)) {
    test(name, (context) => {
      const { app } = setUp(context);
      return app.inline(define(app));
    });
  }

  /** Runs a function as a task. It gets the job, a task, and a task with options that children can't have. */
  async function inline(work, options = WORKFLOW) {
    const { app, double } = setUp();
    const keyed = app.task("keyed", (n) => n, { unique: true, onDuplicate: "replace", group: "g" });
    const parent = app.task("parent", (_, job) => work(job, double, keyed), options);
    return app.inline(async () => (await parent.add()).result());
  }

  test("mistakes fail the job, even if it catches them, and name the way out", async () => {
    for (const [work, message] of [
      [(job, double) => Promise.all([job.call("a", double, 1), job.call("b", double, 2)]), /a and b at once.*one `job.gather`/],
      [(job, _, keyed) => job.call("a", keyed, 1), /item 0 \(keyed\).*\{ unique: false \}/],
      [(job, double, keyed) => job.gather("a", [double.job(1), keyed.job(1, { unique: false })]), /item 1 \(keyed\).*\{ group: false \}/],
      [(job) => job.call("a", { id: "mine" }), /can't have `id`/],
      [(job) => job.call("a", { dependsOn: [job] }), /can't have `dependsOn`/],
      [(job) => job.call("a", { tags: { ...range(16).map(String) } }), /at most 15 tags/],
      [(job) => job.call("a", { priority: 500 }), /child jobs of a can't be added: `priority`/],
      [(job, double) => job.gather("a", [double.add(1)]), /item 0 isn't a job/],
      [(job, double) => job.gather("a", double.job(1)), /a list of jobs/],
      [(job, double) => job.call(double, 1), /a name and a task/],
      [(job) => job.gather("a", [], { timeout: 1 }), /use timeoutMs/],
      [(job) => job.step("a", () => 1).then(() => job.gather("a", [])), /the name a twice/],
      [(job) => job.gather("a", []).then(() => job.step("a", () => 1)), /the name a twice/],
      [(job) => job.step("a", () => job.gather("b", [])), /inside the step a/],
      [async (job) => void job.gather("a", []), /ran past its wait a/],
    ]) {
      await assert.rejects(inline((...given) => work(...given).catch(() => "caught")), (error) => error instanceof Refuse && message.test(error.message), `${message}`);
    }
    await assert.rejects(inline((job, double) => job.call("a", double, 1), {}), /`job.call` requires a workflow/);
    await assert.rejects(inline((job) => job.gather("a", []), {}), /`job.gather` requires a workflow/);
    assert.equal(await inline((job, _, keyed) => job.call("a", keyed, 7, { unique: false, group: false })), 7);
  });

  test("a restart runs new children, beside a step too", async () => {
    assert.equal(await inline(async (job, double) => {
      const [n] = await Promise.all([job.call("a", double, (await job.lastCheckpoint()) ?? 1), job.step("b", () => pause(5))]);
      return n < 8 ? job.restart(n) : n;
    }), 8);
  });

  test("`result()` inside a job warns once", async () => {
    const { app, double, warnings } = setUp();
    const parent = app.task("parent", async () => (await double.add(await (await double.add(1)).result())).result());
    await app.inline(async () => (await double.add(1)).result());
    assert.deepEqual(warnings, []);
    await app.inline(() => parent.add());
    assert.match(warnings.join("\n"), /^`result\(\)` inside a job.*`job.call`.*$/);
  });
});

describe("on a server", { concurrency: 4 }, () => {
  for (const [name, define] of Object.entries(PROGRAMS)) {
    test(name, (context) => {
      const { app, run } = setUp(context);
      const use = define(app);
      run();
      return use();
    });
  }

  for (const isHandled of [false, true]) {
    test(`a retry ${isHandled ? "keeps a handled failure" : "runs only the failed children again"}`, async (context) => {
      const [{ app, start }, runs] = [setUp(context), []];
      const flaky = app.task("flaky", (n) => (runs.push(n) === 2 ? raise(new Refuse("down")) : n));
      const parent = await start(async (job) => {
        const done = await job.gather("parts", range(3).map((n) => flaky.job(n))).catch(async (error) => {
          if (isHandled && error instanceof ChildFailed) await job.step("refund", () => runs.push("refund"));
          throw error;
        });
        return all(done.results());
      });
      const failure = /ChildFailed: 1 of 3 children of parts were unsuccessful: child \w+ failed: down$/;
      await assert.rejects(parent.result(SOON), failure);
      assert.equal((await parent.wait()).children.failed, 1);
      await server.queue("retry", parent.id);
      if (isHandled) await assert.rejects(parent.result(SOON), failure);
      else assert.deepEqual(await parent.result(SOON), [0, 1, 2]);
      assert.deepEqual(runs, [0, 1, 2, isHandled ? "refund" : 1]);
    });
  }

  test("a timeout cancels the children, and a retry runs them", async (context) => {
    const { start, queue } = setUp(context);
    let [timeoutMs, isTimeout] = [20, false];
    const parent = await start((job) => job.call("slow", { queue: `${queue}-idle` }, { timeoutMs }).catch((error) => {
      isTimeout ||= error instanceof WaitTimedOut;
      throw error;
    }), { maxAttempts: 1 });
    await assert.rejects(parent.result(SOON), /timed out waiting for the child jobs of slow/);
    await reaches(parent.id, (job) => job.children.cancelled === 1);
    timeoutMs = undefined;
    await client.retry(parent.id);
    const [child] = await client.claim({ queues: [`${queue}-idle`], waitMs: 30_000 });
    await child.complete("late");
    assert.deepEqual([isTimeout, await parent.result(SOON)], [true, "late"]);
  });

  test("other items in a changed set keep the counts, but their results fail the job", async (context) => {
    const { start, double } = setUp(context);
    let [runs, counts, called] = [0];
    const parent = await start(async (job) => {
      runs += 1;
      called = await job.call("one", double, runs);
      const done = await job.gather("some", [double.job(runs)]);
      counts = await done.counts();
      return all(done.results());
    }, { changed: ["some"], maxAttempts: 1 });
    await assert.rejects(parent.result(SOON), /jobs of some differ.*in a step/);
    assert.deepEqual([runs, called, counts.completed], [3, 2, 1]);
  });

  test("a full queue releases the parent without an attempt, and other items then fail it", async (context) => {
    const [pages, inputs] = [[], [1, 2, 3]];
    const intercept = (verb, send, body) => {
      if (verb !== "children") return send();
      pages.push(body.items.length);
      return pages.length === 1 ? send({ ...body, items: body.items.slice(0, 1) }) : pages.length === 2 ? raise(full("queue_full")) : send();
    };
    const { start, double } = setUp(context, { intercept });
    // No worker takes the first child, whose end would wake the parent.
    const parent = await start((job) => job.gather("parts", inputs.map((n) => double.job(n, { queue: "unserved" }))));
    const { attempt, attempts } = await reaches(parent.id, (job) => job.state === "scheduled");
    assert.deepEqual([attempt, attempts.at(-1).reason], [0, "no space for its children: There is no space."]);
    inputs.reverse();
    await client.change(parent.id, { delayMs: 0 });
    await assert.rejects(parent.result(SOON), /jobs of parts differ/);
    assert.deepEqual([pages, await childrenOf(parent.id)], [[3, 2, 0, 0, 0], 1]);
  });

  test("in a shortage, a parent saves its steps behind an empty page before it adds children", async (context) => {
    const calls = [];
    const intercept = (verb, send, body) => {
      if (["save", "start", "children", "wait", "release"].includes(verb)) calls.push(verb === "children" ? body.items.length : verb);
      return verb === "save" && calls.filter((call) => call === 0).length < 2 ? raise(full("memory_full")) : send();
    };
    const { start, double } = setUp(context, { intercept });
    const parent = await start(async (job) => job.call("child", double, await job.step("input", () => 21)));
    assert.equal(await parent.result(SOON), 42);
    assert.match(calls.join(" "), /^(save )+start (save )*0 (save )+0 save start 1 wait/);
  });

  test("a postponed job is released without running", async (context) => {
    const intercept = async (verb, send) => (verb === "saved" ? { ...(await send()), postpone_ms: 3_600_000 } : send());
    const parent = await setUp(context, { intercept }).start(() => "ran");
    const { attempt, attempts, state } = await reaches(parent.id, (job) => job.attempts?.at(-1)?.end !== undefined);
    assert.deepEqual([state, attempt], ["scheduled", 0]);
    assert.match(attempts.at(-1).reason, /short of space/);
  });

  test("a slow read of results doesn't change the order of outcomes", async (context) => {
    const orders = [];
    const intercept = async (verb, send, body) => (verb === "children" && !body && orders.length > 2 ? pause(50).then(() => send()) : send());
    const { app, start } = setUp(context, { intercept });
    const long = app.task("long", () => "x".repeat(2000));
    const parent = await start(async (job) => {
      const order = orders[orders.push([]) - 1];
      const done = await job.gather("long", [long.job()]);
      const read = all(done.results()).then(() => order.push("read"));
      await Promise.all([read, job.step("quick", () => 1).then(() => order.push("step"))]);
      await job.receive("replay", "replay");
    });
    await reaches(parent.id, (job) => job.waitingFor === "replay");
    await client.send(parent.id, "replay");
    await parent.result(SOON);
    assert.deepEqual(orders.slice(1).map(String), ["read,step", "read,step"]);
  });

  test("a restricted token gets the counts of foreign children, but no shifted results", async (context) => {
    const accessToken = await server.queue("token", "create", "mine", "--scope", "work", "--queue", "mine", "-o", "plain");
    const { app, run } = setUp(context, { accessToken });
    const parent = app.task("parent", async (_, job) => {
      const done = await job.gather("parts", ["moved", "stays"].map((type) => ({ type, queue: "mine" })));
      return [(await done.counts()).completed, (await all(done.outcomes())).map(({ index }) => index), await all(done.results()).catch(String)];
    }, { ...WORKFLOW, queue: "mine" });
    run({ queues: ["mine"] });
    const added = await parent.add();
    await reaches(added.id, (job) => job.waitingFor === "parts");
    await client.changeAll({ queue: "mine", type: "moved" }, { queue: "foreign" });
    for (const queue of ["foreign", "mine"]) await (await client.claim({ queues: [queue], types: ["moved", "stays"] }))[0].complete(queue);
    const [completed, indexes, error] = await added.result(SOON);
    assert.deepEqual([completed, indexes], [2, [1]]);
    assert.match(error, /result 0 of parts is missing: the job is outside the queues of this access token/);
  });

  test("reading a result that the set or the child has omitted throws", async (context) => {
    const intercept = async (verb, send, body) => {
      const response = await send();
      if (verb === "children" && !body) Object.assign(response.items[0], { result: null, omitted: true, omitted_reason: "a set keeps 256 MiB" });
      return response;
    };
    const { app, run } = setUp(context, { intercept });
    const text = app.task("text", (length) => "x".repeat(length));
    run();
    const batch = await app.client.startBatch([1, 300_000, 1].map((length) => text.job(length)));
    await assert.rejects(all(batch.results(SOON)), { name: "ResultLost", message: /^job \w+: a set keeps 256 MiB$/ });
    const [omitted, large, whole] = await all(batch.outcomes());
    assert.throws(() => large.result, /is omitted: it has 300002 bytes/);
    assert.deepEqual([omitted.omitted, omitted.state, whole.result], [true, "completed", "x"]);
  });

  test("reading the omitted result of a dependency fails the task", async (context) => {
    const dependencies = [{ work_id: "gone", state: "completed", omitted: true }];
    const intercept = async (verb, send) => {
      const response = await send();
      return verb === "claim_batch" ? { items: response.items.map((job) => ({ ...job, dependencies })) } : response;
    };
    const { app, run } = setUp(context, { intercept });
    const added = await app.task("callback", (_, job) => job.dependencies[0].result).add();
    run({ dependencies: true });
    await assert.rejects(added.result(SOON), /result of job gone is omitted: a claim has at most 1 MiB/);
  });

  test("follow-ups may overfill a queue", async () => {
    await client.setQueue("tight", { maxJobs: 1 });
    await client.add(null, { queue: "tight" });
    const complete = async (count) => (await client.claim({ queues: ["tight"] }))[0].complete(null, Array(count).fill({ queue: "tight" }));
    for (const count of [1000, 3, 2]) await complete(count);
    assert.equal(await client.count({ queue: "tight", state: "pending" }), 1003);
  });

  test("a claim and a worker read the results that the server omits", async (context) => {
    const parts = await client.addAll(range(5), { queue: "large" });
    for (const job of await client.claim({ queues: ["large"], max: 5 })) await job.complete("x".repeat(250_000));
    const sum = await client.add(null, { queue: "sum", dependsOn: parts });
    const [claimed] = await client.claim({ queues: ["sum"], dependencies: true, waitMs: 30_000 });
    assert.deepEqual(claimed.dependencies.map(({ result }) => result.length), Array(5).fill(250_000));
    await claimed.release();
    const gone = context.mock.method(client, "get", async () => undefined);
    const [again] = await client.claim({ queues: ["sum"], dependencies: true, waitMs: 30_000 });
    gone.mock.restore();
    assert.throws(() => again.dependencies[4].result, /is omitted: a claim has at most 1 MiB/);
    await again.release();
    const worker = new Worker("sum", (job) => job.dependencies.map(({ result }) => result?.length), { client, dependencies: true });
    const working = worker.run();
    context.after(() => { worker.stop(); return working; });
    assert.deepEqual(await sum.result(SOON), Array(5).fill(250_000));
  });

  test("the results of a cancelled batch throw JobEnded", async () => {
    const batch = await client.startBatch([{ queue: "idle" }]);
    await client.cancel(batch.id);
    await assert.rejects(batch.results(SOON).next(), JobEnded);
  });

  test("the event loop runs while a batch's jobs are read, so a signal stops that", async () => {
    const stop = new AbortController();
    let count = 0;
    function* jobs() { for (; count < 5000; count += 1) yield { queue: "idle" }; }
    setImmediate(() => stop.abort());
    await assert.rejects(client.startBatch(jobs(), { signal: stop.signal }), { name: "AbortError" });
    assert.equal(count, 999);
  });

  test("an interrupted batch continues where it stopped, and is read in pages", async (context) => {
    const offsets = [];
    const intercept = async (_, send, body) => (body && offsets.push(body.offset) === 2 ? raise((await send(), new OutcomeUnknown("lost"))) : send());
    const { app, double } = setUp(context, { intercept });
    const start = () => app.client.startBatch(range(2001).map((n) => double.job(n)), { id: "pages" });
    await assert.rejects(start(), /lost \(1000 of 2001 jobs were added; the same call with `\{ id: "pages" \}` continues/);
    const batch = await start();
    assert.deepEqual([offsets, (await all(batch.outcomes("unfinished"))).map(({ index }) => index)], [[0, 1000, 0, 2000], range(2001)]);
    await assert.rejects(all(batch.results({ timeoutMs: 1 })), /still scheduled/);
    await assert.rejects(app.client.startBatch(range(1002).map((n) => double.job(n, { priority: n === 1001 ? 500 : 1 }))), /items\[1001]/);
  });

  test("a batch waits for its own jobs in a full queue, and otherwise gives up", async (context) => {
    let [rejections, isShort] = [0, false];
    const intercept = (_, send, body) => (body && isShort ? raise(full("disk_full")) : send().catch((error) => raise((rejections++, error))));
    const { app, queue, double, run } = setUp(context, { intercept });
    const call = app.client.call;
    // Without this, each rejection takes the client's whole timeout.
    app.client.call = (method, path, body, options) => call(method, path, body, { ...options, throwsShortage: true });
    await client.setQueue(queue, { maxJobs: 3 });
    const starting = app.client.startBatch(range(4).map((n) => double.job(n)));
    await until("two pages were rejected", () => rejections >= 2);
    run();
    assert.deepEqual(await all((await starting).results(SOON)), [0, 2, 4, 6]);
    isShort = true;
    await assert.rejects(app.client.startBatch([double.job(1)]), { code: "disk_full", message: /0 of 1 jobs were added/ });
  });

  test("children get trace context within the limit of tags, and don't pass on their parent", async (context) => {
    const { app, start, queue } = setUp(context);
    app.tracer = {
      tag: (job) => { job.tags = { ...job.tags, traceparent: "p", baggage: "b" }; },
      send: (_, send) => send(), process: async (_, work) => work(), untraced: (call) => call(), flush: async () => undefined,
    };
    const child = app.task("child", (_, job) => {
      app.tags(() => job.job.tags);
      return [job.job.tags, child.job().tags].map((tags) => Object.keys(tags).slice(14).sort().join());
    });
    const parent = await start((job) => job.call("a", { type: "child", queue, tags: { ...range(14).map(String) } }));
    assert.deepEqual(await parent.result(SOON), ["quorate.parent,traceparent", "traceparent"]);
  });
});

test("a workflow can't return its children", async (context) => {
  const { start, double } = setUp(context);
  await assert.rejects((await start((job) => job.gather("all", [double.job(1)]))).result(SOON), /return an array of their `results/);
});
