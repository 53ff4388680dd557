// Runs programs with the TypeScript client: `worker.cjs CLIENT QUEUE SLOTS`.

const assert = require("node:assert");
const { appendFileSync, readFileSync } = require("node:fs");
const { connect } = require("node:net");
const { text } = require("node:stream/consumers");

const [client, queue, slots] = process.argv.slice(2);
const quorate = require(client);
const ERRORS = { error: RangeError, refuse: quorate.Refuse, retry: quorate.Retry };
const classOf = (outcome) => ERRORS[outcome.split("-")[0]];
const isFailure = (error) => error instanceof quorate.StepFailed;

async function work(job) {
  const log = (...words) => appendFileSync(job.id, `${job.token} ${words.join(" ")}\n`);
  const isFirst = (event) => !readFileSync(job.id, "utf8").includes(event);

  async function execute(name) {
    const socket = connect(Number(process.env.STEP_PORT), "127.0.0.1");
    socket.write(`${job.id} ${job.token} ${name}\n`);
    const outcome = (await text(socket)).trim();
    if (classOf(outcome)) throw new (classOf(outcome))(outcome);
    return outcome;
  }

  async function runSet({ op, name, size, ms, allows_failures: allowFailures }) {
    const payloads = Array.from({ length: size }, (_, index) => `${job.id} ${job.restarts}/${name}/${index}`);
    const items = payloads.map((payload) => ({ queue: process.env.CHILD_QUEUE, payload }));
    if (op === "call") return (await job.call(name, items[0])).trim();
    const done = await job.gather(name, items, { allowFailures, ...(ms && { timeoutMs: ms }) });
    const words = [];
    if (allowFailures) for await (const row of done.outcomes()) words.push(row.error ?? row.result);
    else for await (const result of done.results()) words.push(result);
    return words.map((it) => it.trim()).join("+") || "empty";
  }

  async function call(node) {
    const { op, name, attempts, ms, topics, close } = node;
    log("call", name);
    if (op === "step") return job.step(name, () => execute(name), ...(attempts ? [{ maxAttempts: attempts }] : []));
    if (op === "sleep") return job.sleep(name, ms).then(() => "slept");
    try {
      if (op !== "receive") return await runSet(node);
      return (await job.receive(name, topics, { ...(ms !== null && { timeoutMs: ms }), close })).value;
    } catch (error) {
      if (error instanceof quorate.WaitTimedOut) return "timeout";
      throw error;
    }
  }

  async function logged(promise, onValue, onError = onValue) {
    try {
      const value = await promise;
      log(onValue, value);
      return value;
    } catch (error) {
      if (!isFailure(error)) throw error;
      const isOfChild = error instanceof quorate.ChildFailed;
      if (!isOfChild) assert.equal(error.type, classOf(error.message).name);
      log(onError, isOfChild ? error.outcome.error : error.message);
      throw error;
    }
  }

  async function evaluate(node) {
    const { children } = node;
    let value = "";
    switch (node.op) {
      case "deploy": {
        const runs = readFileSync(job.id, "utf8").split(" begin ").length - 1;
        const isDeployed = node.runs[0] <= runs && runs < node.runs[1];
        if (isDeployed) log("deployed");
        return evaluate(children[Number(isDeployed)]);
      }
      case "sequence":
        for (const child of children) value += await evaluate(child);
        return value;
      case "if":
        return evaluate(children[/[02468]$/.test(await evaluate(children[0])) ? 1 : 2]);
      case "try":
        try {
          return await evaluate(children[0]);
        } catch (error) {
          if (!isFailure(error)) throw error;
          value = await evaluate(children[1]);
          if (node.rethrows) throw error;
          return value;
        }
      case "all":
        return (await Promise.all(children.map(evaluate))).join("");
      case "race":
        return Promise.race(children.map(evaluate));
      case "removed":
        if (isFirst("call removed")) await evaluate(children[0]);
        return "";
      case "glitch":
        if (!isFirst("end glitch")) return "";
        log("end glitch");
        throw new Error("glitch");
      case "restart":
        if ((await job.lastCheckpoint()) === 7) return "";
        log("end restart");
        return job.restart(7);
      default:
        return logged(call(node), `outcome ${node.name}`);
    }
  }

  log("begin", job.restarts, job.attempt);
  return logged(evaluate(job.payload), "end completed", "end failed");
}

void new quorate.Worker(queue, work, { concurrency: Number(slots), workflow: true, changed: ["removed"] }).run();
