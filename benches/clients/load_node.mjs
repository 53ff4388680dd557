// Quorate and BullMQ in Node, measured as `meter.py` does: load_node.mjs quorate MODULE, load_node.mjs bullmq MODULE.

import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

const PAYLOAD = "x".repeat(128);
const MS = 1000;
/** How many jobs a client adds before it is measured. V8 optimizes by calls, so a fixed time would favour the faster client. */
const WARM_UP_ADDS = 5000;
const CALLERS = 64;
/** How many jobs wait for the workers: more than they do in the time. */
const JOBS = 30_000;
/** A worker's slots, and how long a job takes, ms. Of the last, the wait between two jobs counts. */
const WORK = { "1 place": [1, 0], "64 places": [64, 0], wait: [1, 10] };

const say = (what, figure) => { console.log(JSON.stringify([what, figure])); };

async function adds(what, callers, add) {
  const begun = performance.now();
  let count = 0;
  const caller = async () => {
    while (performance.now() < begun + MS) {
      await add();
      count++;
    }
  };
  await Promise.all(Array.from({ length: callers }, caller));
  say(what, (count * 1000) / (performance.now() - begun));
}

/** Has a worker work for a while; `start(function, places)` returns how to end it. Returns how many jobs it did. */
async function works(what, start) {
  const [places, lasts] = WORK[what];
  const waits = [];
  let count = 0;
  let begun, ended, end;
  const over = new Promise((resolve) => { end = resolve; });
  const stop = await start(async () => {
    const now = performance.now();
    begun ??= now;
    if (ended !== undefined) waits.push(now - ended);
    if (lasts > 0) await sleep(lasts);
    ended = performance.now();
    count++;
    if (ended - begun > (lasts > 0 ? 3 * MS : MS) || count === JOBS) end(ended - begun);
  }, places);
  const lasted = await over;
  const done = count;
  waits.sort((one, other) => one - other);
  if (lasts > 0) {
    say("async work, wait p50, ms", waits[waits.length >> 1]);
    say("async work, wait p99, ms", waits[Math.floor(waits.length * 0.99)]);
  } else say(`async work, ${what}`, (done * 1000) / lasted);
  await stop();
  return count;
}

async function quorate({ Client, Worker }) {
  const client = new Client();
  return {
    add: () => client.add(PAYLOAD, { queue: "adds" }),
    addAll: (jobs) => client.addAll(Array(jobs).fill(PAYLOAD), { queue: "work" }),
    start: (work, concurrency) => {
      const worker = new Worker("work", work, { concurrency });
      const working = worker.run();
      return async () => { worker.stop(); await working; };
    },
    close: () => client.close(),
  };
}

async function bullmq({ Queue, Worker }) {
  const connection = { host: "127.0.0.1", port: Number(new URL(process.env.BROKER).port) };
  const [added, queue] = ["adds", "work"].map((name) => new Queue(name, { connection }));
  return {
    add: () => added.add("job", PAYLOAD),
    addAll: (jobs) => queue.addBulk(Array.from({ length: jobs }, () => ({ name: "job", data: PAYLOAD }))),
    start: (work, concurrency) => {
      const worker = new Worker("work", work, { connection: { ...connection, maxRetriesPerRequest: null }, concurrency });
      return () => worker.close();
    },
    close: () => Promise.all([added.close(), queue.close()]),
  };
}

const [name, module] = process.argv.slice(2);
const { add, addAll, start, close } = await { quorate, bullmq }[name](await import(pathToFileURL(module)));
for (let count = 0; count < WARM_UP_ADDS; count++) await add();
await adds("add, 1 task", 1, add);
await adds(`add, ${CALLERS} tasks`, CALLERS, add);
const begun = performance.now();
await addAll(JOBS);
say("add, all in one call", (JOBS * 1000) / (performance.now() - begun));
// The jobs are replaced, so that the next worker doesn't run out of them.
for (const what of Object.keys(WORK)) await addAll(await works(what, start));
await close();
