// The tasks of the conformance suite, with the TypeScript client. Build the client first.

const { setTimeout: sleep } = require("node:timers/promises");

const { App, StepFailed } = require("../../typescript/dist/cjs/index.js");

const app = new App();

function task(name, work, options = {}) {
  const running = async (input, job) => {
    console.log("start", job.id);
    try {
      return await work(input, job);
    } finally {
      console.log("stop", job.id);
    }
  };
  app.task(name, running, { queue: "first", ...options });
}

const nap = ({ seconds, cleanup }, job) => sleep(seconds * 1000, undefined, { signal: job.signal }).catch(async (error) => {
  if (cleanup) await sleep(cleanup * 1000);
  throw error;
});

task("echo", ({ value }) => value);
task("sleep", nap);
task("other", nap, { queue: "second" });
task("fail", ({ message }) => { throw new Error(message); });
task("big", ({ bytes }) => "x".repeat(bytes));
task("steps", async ({ fails, undoes }, job) => {
  const step = (name, options = {}) => job.step(name, () => {
    console.log("step", job.id, name);
    if (name === "second" && fails) throw new Error("on purpose");
  }, options);
  await step("first");
  await step("second", { maxAttempts: 1 }).catch((error) => {
    if (!(undoes && error instanceof StepFailed)) throw error;
    return step("undo");
  });
  const message = await job.receive("go", ["go"]);
  await step("last");
  return message.value;
}, { workflow: true });

void app.run({ concurrency: 2 });
