// The driver of the TypeScript client. Its first argument is the client's module; `feature_times.py` describes the others and the output.

const [clientModule, action, name, countText, text] = process.argv.slice(2);
const count = Number(countText);
const SLOTS = 64;

const { App } = await import(clientModule);
const app = new App();

const noop = app.task("noop", () => 1, { queue: name });

async function steps({ count }, job) {
  let sum = 0;
  for (let step = 0; step < count; step++) sum += await job.step(`step-${step}`, () => 1);
  return sum;
}

async function parent({ count }, job) {
  const items = Array.from({ length: count }, () => noop.job({ text: "x".repeat(78) }));
  const children = await job.gather("children", items);

  let sum = 0;
  for await (const result of children.results()) sum += result;
  return sum;
}

function log({ count }, job) {
  for (let line = 0; line < count; line++) job.log("x".repeat(89));
  return count;
}

app.task("steps", steps, { queue: name, workflow: true });
app.task("parent", parent, { queue: name, workflow: true });
app.task("log", log, { queue: name });

async function list(filter) {
  const jobs = await Array.fromAsync(app.client.list({ queue: name, ...filter }));
  return jobs.length;
}

const actions = {
  async add() {
    for (let number = 0; number < count; number++) await noop.add({ text });
    return count;
  },

  async "add-many"() {
    const payloads = Array.from({ length: count }, () => ({ text }));
    const added = await app.client.addAll(payloads, { queue: name, type: "noop" });
    return added.length;
  },

  async result() {
    let sum = 0;
    for (let number = 0; number < count; number++) {
      const job = await noop.add({ text });
      sum += await job.result();
    }
    return sum;
  },

  async "set-schedules"() {
    const schedule = { cron: "30 3 * * *", timeZone: "Europe/Berlin", job: { payload: { text }, queue: name } };
    for (let number = 0; number < count; number++) await app.client.setSchedule(`${name}-${number}`, schedule);
    return count;
  },

  async "list-schedules"() {
    const schedules = await app.client.schedules();
    return schedules.length;
  },

  async "read-log"() {
    const output = await app.client.logs(name);
    return output.split("\n").length - 1;
  },

  "list-state": () => list({ state: "completed" }),
  "list-tag": () => list({ tags: { customer: "7" } }),
};

if (action === "work") {
  await app.run({ concurrency: SLOTS });
} else {
  await app.client.get("warm-up");
  const began = performance.now();
  const items = await actions[action]();
  console.log(`${(performance.now() - began) / 1000} ${items}`);
}
