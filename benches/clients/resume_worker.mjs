// The TypeScript worker of `resume`: resume_worker.mjs CLIENT CONCURRENCY. See `resume_worker.py`.

import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

const [module, concurrency] = process.argv.slice(2);
const { Refuse, Worker } = await import(module);
const note = (...words) => { appendFileSync(process.env.NOTES, `${words.join(" ")}\n`); };

async function work(job) {
  for (let step = 0; step < 20; step++) {
    const value = await job.step(`s${step}`, () => {
      note("ran", job.id, step, job.token);
      return sleep(20, job.token);
    });
    note("got", job.id, step, job.token, value);
    if (step === 6) await job.sleep("nap", 500);
    if (step === 13 && await job.waitFor("approval", { timeoutMs: 3_600_000 }) !== job.id) throw new Refuse("the signal of another job");
  }
}

await new Worker("resume", work, { concurrency: Number(concurrency) }).run();
