// A program for releases 0.2 and 0.3 of the client. It has to compile, and to mean the same, for as long as there is a release 0.x.

import {
  Added, ApiError, Claimed, Client, JobEnded, OutcomeUnknown, QuorateError, Refuse, Retry, Unreachable, Worker,
  type BulkOptions, type ClaimOptions, type ClientOptions, type Dependency, type ErrorGroup, type Job, type JobChanges,
  type JobFilter, type JobOptions, type Json, type Schedule, type ScheduledJob, type ScheduleOptions, type State,
  type WaitOptions, type WorkerOptions,
} from "quorate";
import { App, currentJob, type Backoff, type Hook, type RunOptions, type Task, type TaskOptions, type Why } from "quorate";
import { startServer, type TestServer } from "quorate/testing";

declare const database: { query(text: string, values: unknown[]): Promise<{ rowCount: number }> };

export async function add(): Promise<Json | undefined> {
  const settings: ClientOptions = { addresses: ["a:8770", "b:8770"], accessToken: "t", timeoutMs: 1, patienceMs: 1, nodeId: "w" };
  const queue = new Client(settings);
  const options: JobOptions = { id: "a", queue: "mail", runAt: new Date(), backoff: { initialMs: 1 }, dependsOn: ["b"], needs: { gpu: "a100" } };
  const job: Added = await queue.add({ to: "a@example.org" }, options);
  const waiting: WaitOptions = { timeoutMs: 1000 };
  const ended: Job = await job.wait(waiting);
  const state: State = ended.state;
  console.log(state, job.isDuplicate, await queue.waitAll([job, "b"], (count: number) => { console.log(count); }));
  return job.result();
}

export async function work(): Promise<void> {
  const options: WorkerOptions = { concurrency: 4, capacity: { cores: 8 }, rank: 1, onWarning: (told: string) => { console.log(told); } };
  await new Worker("mail", async (job) => ({ sent: job.payload }), options).run();
  new Worker(["convert"], async (job: Claimed) => {
    if (job.attempt > 3) throw new Refuse("no such address");
    if (job.signal.aborted || job.lost === "cancel_requested") throw new Retry("busy", 60_000);
    job.progress({ done: 3 });
    await job.complete("converted", [{ payload: job.payload, queue: "mail" }]);
  });
  new Worker("reports", (job) => job.dependencies.map((part: Dependency) => part.result), { dependencies: true });
  const store = new Worker("balances", async (job) => {
    const { account, amount } = job.payload as { account: string; amount: number };
    const stored = await database.query("INSERT INTO balance VALUES ($1, $2, $3)", [account, amount, job.token]);
    return { stored: stored.rowCount === 1 };
  });
  store.stop();
  const claims: ClaimOptions = { queues: ["mail"], types: ["a"], most: 2, waitMs: 1000, leaseMs: 1000 };
  for (const job of await store.client.claim(claims)) {
    await job.fail("no", { retry: false });
    await job.release(1000);
  }
  for await (const job of new Client().jobs("mail")) console.log(job.payload);
}

export async function operate(queue: Client): Promise<void> {
  const job: ScheduledJob = { payload: { all: true }, queue: "reports" };
  const nightly: ScheduleOptions = { cron: "0 3 * * *", timeZone: "Europe/Berlin", job };
  const set: Schedule = await queue.setSchedule("nightly", nightly);
  await queue.setSchedule("nightly", set);
  const filter: JobFilter = { queue: "mail", state: ["failed"], addedBefore: new Date() };
  for (const { id, error, count } of (await queue.errors(filter)) satisfies ErrorGroup[]) {
    console.log(`${count} failed with ${error}`);
    const how: BulkOptions = { dryRun: true };
    if (error.startsWith("timeout")) await queue.retryAll({ queue: "mail", errorGroup: id }, how);
  }
  const changes: JobChanges = { priority: 80, tags: { a: null }, by: "anna" };
  await queue.change("a", changes);
  const answer: Record<string, unknown> = await queue.call("GET", "/work/status");
  console.log(answer, await queue.why("a"), await queue.count());
}

export function tell(error: unknown): string {
  if (error instanceof ApiError) return `${error.code} ${error.retryable} ${error.applied} ${JSON.stringify(error.details)}`;
  if (error instanceof JobEnded) return error.job.id;
  if (error instanceof Unreachable || error instanceof OutcomeUnknown) return error.message;
  return error instanceof QuorateError ? error.name : "";
}

// From here on: what release 0.3 added.

export async function tasks(): Promise<number> {
  const app = new App({ caFile: "system", onWarning: (told: string) => { console.log(told); } });
  const backoff: Backoff = { initialMs: 1, factor: 2, maxMs: 10, jitter: 0 };
  const options: TaskOptions = { queue: "mail", backoff, cron: "30 3 * * *", timeZone: "Europe/Berlin", payload: "all" };
  const send: Task<string, number> = app.task("send", (to: string, job) => to.length + job.attempt, options);
  const hook: Hook = async (job, next) => {
    await next();
    const why: Why | undefined = currentJob()?.lost;
    await job.complete(why ?? send.type, [send.job("next", { priority: 1 })]);
  };
  app.around(hook);
  app.tags(() => ({ traceparent: undefined }));
  const running: RunOptions = { queues: ["mail"], concurrency: 2, drainMs: 1000 };
  const server: TestServer = await startServer();
  server.run(app.worker(running));
  for await (const job of new Client({ addresses: server.url }).jobs("mail")) await job.do(() => send("now"));
  await app.client.retryAll({ ids: ["a"], endedBefore: new Date() });
  const counts: Record<string, number>[] = (await app.client.errors({})).map(({ queues }) => queues);
  await Promise.all([app.run(), server.stop(), counts]);
  const added: Added<number> = await app.inline(() => send.add("a@example.org", { delayMs: 1 }));
  return added.result();
}
