// Tasks are typed on both sides: each line with an error that is expected must have one.

import { App, ChildFailed, Retry, StepFailed, type Children, type Task } from "quorate";
import { instrument } from "quorate/otel";

interface Mail { to: string; subject?: string }
interface Sent { at: number }

const app = new App();
instrument(app);
const send = app.task<Mail, Sent>("send", async ({ to }, job) => ({ at: to.length + job.attempt }), { queue: "mail", maxAttempts: 5 });
const told: Task<Mail, string> = app.task("told", ({ subject = "hello" }: Mail) => subject);
const nightly = app.task("nightly", () => undefined, { cron: "30 3 * * *" });

export async function use(): Promise<number> {
  const job = await send.add({ to: "a@example.org" }, { delayMs: 60_000, priority: 90 });
  const sent: Sent = await job.result({ timeoutMs: 1000 });
  // @ts-expect-error -- A mail needs `to`.
  await send.add({ subject: "hello" });
  // @ts-expect-error -- It is a number.
  const at: string = (await job.result()).at;
  // @ts-expect-error -- The type is the task's own.
  await send.add({ to: "a" }, { type: "other" });
  // @ts-expect-error -- The function has to return a `Sent`.
  app.task<Mail, Sent>("wrong", () => "sent");
  await nightly.add();
  await send.add({ to: "a" }, { unique: true, onDuplicate: "replace" });
  // @ts-expect-error -- There are three modes.
  await send.add({ to: "a" }, { unique: "a", onDuplicate: "ignore" });
  // @ts-expect-error -- A schedule has `overlap` instead.
  await app.client.setSchedule("nightly", { cron: "@daily", job: { unique: "a" } });
  app.task("paused", async (_, job) => {
    await job.release(1000, { pauseShareMs: 1000 });
    throw new Retry("429", undefined, { pauseShareMs: 1000 });
  });
  app.task("resumed", async (_, job) => {
    const stored: { at: string; mails: Mail[] } = await job.step("a", async () => ({ at: new Date(), mails: [] as Mail[] }));
    const nothing: null = await job.step("b", () => { console.log(stored); });
    // @ts-expect-error -- A date comes back as its text.
    const date: Date = await job.step("c", () => new Date());
    // @ts-expect-error -- There may be no checkpoint.
    const last: Sent = await job.lastCheckpoint<Sent>();
    // @ts-expect-error -- Signals were removed.
    await job.waitFor("mail");
    return [nothing, date, last, await job.lastCheckpoint()];
  }, { workflow: true, changed: ["audit", "notify-*"] });
  // @ts-expect-error -- It is a list.
  app.task("changed", () => null, { workflow: true, changed: "audit" });
  await app.inline(() => null, { previous: { [send.type]: ({ to }: Mail, job) => job.step("send", () => to) } });
  app.task("workflow", async (_, job): Promise<string> => {
    const unused: null = await job.step("a", () => new Map(), { result: false });
    const count: number = await job.step("b", () => job.restarts, { maxAttempts: 5 });
    await job.sleep("nap", new Date()).catch((error: unknown) => error instanceof StepFailed && error.step + error.type);
    const message = await job.receive<{ mail: Mail; sent: Sent }>("c", ["mail", "sent"], { timeoutMs: 1, close: true });
    if (message.topic === "mail") return message.value.to;
    // @ts-expect-error -- There is no such topic.
    await job.receive<{ mail: Mail }>("d", "male");
    const topic: "yes" | "no" = (await job.receive("e", ["yes", "no"])).topic;
    return job.restart([unused, count, topic, message.value.at]);
  }, { workflow: true });
  const dated = app.task("dated", (n: number) => new Date(n));
  app.task("parent", async (_, job) => {
    const one: Sent = await job.call("a", send, { to: "a" }, { priority: 90, group: false, timeoutMs: 1000 });
    const [nothing, text]: [null, string] = [await job.call("b", nightly), await job.call("c", dated.job(1))];
    // @ts-expect-error -- A mail needs `to`.
    await job.call("d", send, { subject: "hello" });
    // @ts-expect-error -- The task needs an input.
    await job.call("e", dated);
    // @ts-expect-error -- The server generates the ids of children.
    await job.call("f", dated, 1, { id: "f" });
    const loss: number = await job.call<number>("g", { type: "train", queue: "gpu", payload: { rate: 1 } });
    const all = await job.gather("h", [1, 2].map((n) => dated.job(n)), { allowFailures: true, timeoutMs: 1000 });
    for await (const date of all.results()) date.toUpperCase();
    // @ts-expect-error -- An unsuccessful child has no result.
    for await (const { result } of all.outcomes(["failed", "expired"])) result.toUpperCase();
    // @ts-expect-error -- The result of a plain job is any JSON.
    for await (const result of (await job.gather("i", [{ type: "train" }])).results()) result.toFixed();
    await job.gather("j", []).catch((error: unknown) => error instanceof ChildFailed && error.outcome?.id);
    return [one, nothing, text, loss];
  }, { workflow: true });
  const batch = await app.client.startBatch([send.job({ to: "a" })], { id: "mails" });
  const children: Children<Sent> = batch;
  await nightly.add(undefined, { dependsOn: [batch], priority: (await batch.result()).failed + (await children.counts()).total });
  for await (const result of app.client.batch<Sent>("mails").results({ timeoutMs: 1000 })) result.at.toFixed();
  // @ts-expect-error -- Each task opts in by itself.
  app.worker({ workflow: true });
  // @ts-expect-error -- Only a single job can start over.
  await app.client.retryAll({}, { fresh: true });
  app.around(async ({ id }, next) => { console.log(id, at); await next(); });
  return sent.at + (await told({ to: "a" })).length;
}

interface PoolClient { query: (text: string, values?: unknown[]) => Promise<object> }

export async function inTransaction(pool: PoolClient & { totalCount: number; connect: () => Promise<PoolClient> }): Promise<string> {
  // @ts-expect-error A pool has no transaction.
  await send.addInTransaction(pool, { to: "a" });
  return send.addInTransaction(await pool.connect(), { to: "a" });
}

// The declarations hide the methods that only the package calls.
type Internal = "endAndClaim" | "settle" | "masked" | "hasTokenFile" | "addWorker" | "removeWorker" | "keep" | "flushOutput" | "leave" | "drop";
export const hidesInternals: Extract<keyof App["client"], Internal> extends never ? true : false = true;
