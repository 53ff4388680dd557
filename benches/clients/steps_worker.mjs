// The TypeScript worker of `step_throughput.py`: steps_worker.mjs CLIENT. A payload is the number of steps.

const { Worker } = await import(process.argv[2]);

async function work(job) {
  let sum = 0;
  for (let step = 0; step < job.payload; step++) sum += await job.step(`step-${step}`, () => 1);
  return sum;
}

await new Worker("steps", work, { concurrency: 64, workflow: true }).run();
