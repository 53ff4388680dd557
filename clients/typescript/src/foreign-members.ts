// Points from the methods and properties of BullMQ and Celery to ours. The types omit them, so TypeScript still rejects them.

import { warnOnce, type WarningHandler } from "./logs.js";

/** A number of this size in place of options is a delay, ms, unless it may be an index, as in `Array.from(inputs, task.add)`. */
const DELAY_MIN = 1000;
let hasSeenIndex = false;

/** Adds methods that throw an error with their replacement. Only for objects that programs don't test for such methods. */
export function redirectMethods(target: object, owner: string, replacements: Record<string, string>): void {
  for (const [name, replacement] of Object.entries(replacements)) {
    const value = (): never => { throw new TypeError(`${owner}.${name}() doesn't exist; use ${replacement}`); };
    Object.defineProperty(target, name, { value, writable: true, configurable: true });
  }
}

/** Adds properties that warn when they are read. They stay `undefined` and assignable, so `worker.close?.()` and shims work. */
export function redirectProperties(target: object, owner: string, replacements: Record<string, string>): void {
  for (const [name, replacement] of Object.entries(replacements)) {
    Object.defineProperty(target, name, {
      get() { warnOnce(`${owner}.${name} is undefined; use ${replacement}`); },
      set(this: object, value: unknown) { Object.defineProperty(this, name, { value, writable: true, configurable: true, enumerable: true }); },
      configurable: true,
    });
  }
}

/** Throws for BullMQ's `add(name, data, options)`, and warns about Celery's `delay(a, b)`. */
export function checkAddArguments(options: unknown, extra: unknown, usage: string, warn: WarningHandler | undefined): void {
  // `inputs.map(task.add)` passes an index and the array.
  if (extra !== undefined && Symbol.iterator in (Object(extra) as object)) return;
  if (typeof extra === "object" && extra !== null) throw new TypeError(`add takes two arguments, and no job name; use ${usage}`);
  hasSeenIndex ||= options === 0;
  if (typeof options === "number" && options >= DELAY_MIN && !hasSeenIndex) {
    throw new TypeError(`the second argument of add must be an object of options, such as { delayMs: ${options} }`);
  }
  if (options && typeof options !== "object") warnOnce(`the second argument of add must be an object of options; use ${usage}`, warn);
}

const checkedTasks = new WeakSet<object>();

/** Warns at a task's first job if its function takes the input for BullMQ's job. */
export function checkFirstParameter(type: string, work: (...given: never[]) => unknown, input: unknown, warn: WarningHandler): void {
  if (checkedTasks.has(work)) return;
  checkedTasks.add(work);
  const member = /^[\w\s]*\(?\s*\bjob\b[^]*?\bjob\.(data|updateProgress|attemptsMade)\b/.exec(String(work))?.[1];
  if (member === undefined || member in (Object(input) as object)) return;
  warnOnce(`the task ${type} reads job.${member}, but its first parameter is the job's data; write \`(data, job) => …\``, warn);
}

/** Marks the promise of `app.run()`, which BullMQ's users take for a worker. */
export function asRunPromise(running: Promise<void>): Promise<void> {
  const stop = "`const worker = app.worker()`, `worker.run()` and `worker.stop()`";
  redirectProperties(running, "app.run()", { on: "`app.run({ onError })` for failures, or `app.around(hook)` for every job", close: stop, stop });
  return running;
}
