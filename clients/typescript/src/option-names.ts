// Explains unknown options: misspellings, the names of BullMQ and Celery, and options that belong to another call.

import { warnOnce, type WarningHandler } from "./logs.js";

/** For each of our options, its names elsewhere, as `normalized` returns them. The first option that a call has is suggested. */
const OTHER_NAMES: Record<string, string> = {
  addresses: "address addr connection redis host hosts hostname port url urls baseurl endpoint server servers broker brokerurl",
  accessToken: "token password apikey",
  nodeId: "workername workerid",
  id: "jobid taskid workid idempotencykey",
  ids: "id jobid jobids workids",
  type: "name task worktype",
  types: "worktypes tasks",
  payload: "data args kwargs input",
  queue: "queuename routingkey",
  state: "status",
  tags: "headers",
  delayMs: "countdown",
  retryInMs: "countdown delay after",
  runAt: "eta runafter",
  expiresInMs: "expires ttl",
  maxAttempts: "attempts retry retries maxretries",
  backoff: "retrybackoff retrybackoffmax retryjitter retrydelay defaultretrydelay",
  initialMs: "delay first min",
  max: "most",
  maxMs: "most maxdelay",
  runMaxMs: "timeout timelimit softtimelimit",
  timeoutMs: "ttl",
  leaseMs: "lockduration visibilitytimeout",
  unique: "deduplication debounce",
  dependsOn: "parent children",
  onDependencyFailure: "failparentonfailure ignoredependencyonfailure",
  cron: "repeat pattern schedule crontab",
  everyMs: "interval runevery",
  timeZone: "tz",
  concurrency: "slots workerconcurrency",
  burst: "batch",
  onError: "onfailure onfailed",
  messages: "signals",
  maxLeased: "concurrency globalconcurrency",
  rate: "limiter ratelimit",
};

/** The values of options that differ from their counterparts. */
const VALUES: Record<string, string> = {
  addresses: 'Quorate servers, such as "http://127.0.0.1:8770"',
  maxAttempts: "retries + 1",
  runAt: "a Date",
  backoff: "such as { initialMs: 1000, maxMs: 60_000 }",
  unique: 'a string; to debounce, add onDuplicate: "replace" and delayMs',
  dependsOn: "the ids of the jobs that must complete first",
  messages: 'such as [["approve", "ann"]]',
  cron: 'such as "0 3 * * *"; for an interval, use everyMs',
};

/** Advice for options that belong to another call, or that Quorate doesn't need. The first match counts. */
const ADVICE: Record<string, string> = {
  "connection redis broker brokerurl": "set QUEUE_ADDR, or pass `addresses` to `new App` or `new Client`; a Worker takes that client as `client`",
  "limiter ratelimit": "limit the queue: `client.setQueue(name, { rate, ratePeriodMs })`",
  "defaultjoboptions attempts maxretries": "pass job options to each task: `app.task(name, fn, { maxAttempts: 5 })`",
  "timeout timelimit tasktimelimit": "set `runMaxMs` (milliseconds) on the task or the job",
  "repeat": "pass `cron` or `everyMs` to `app.task` or `client.setSchedule`",
  "data args kwargs": "pass the input as the first argument of `add`, or as `payload` in a batch or a schedule",
  "opts": "put the options beside the payload: `{ payload, delayMs }`",
  "addresses accesstoken cafile patiencems nodeid": "pass it to `new App` or `new Client`; a Worker takes that client as `client`",
  "timeoutms": "to limit jobs, set `runMaxMs` on the task; to limit requests, pass it to `new App` or `new Client`",
  "concurrency drainms burst": "pass it to `app.run` or `new Worker`",
  "queue priority maxattempts retryforms backoff runmaxms": "pass it to `app.task` or `add`",
  "cron everyms timezone workflow changed strict": "pass it to `app.task`",
  "logs": "pass it to `new App`",
  "removeoncomplete removeonfail ignoreresult": "remove it: the servers archive finished jobs",
  "stalledinterval maxstalledcount ackslate": "remove it: the jobs of a dead worker are retried, up to their `maxAttempts`",
  "autoretryfor": "remove it: every error except `Refuse` is retried",
  "autorun": "remove it: a worker starts when you call `run()`",
  "bind": "remove it: the job is the function's second parameter",
  "lifo": "use `priority` (0 to 100, higher runs first)",
  "telemetry": "call `instrument(app)` of quorate/otel",
};

/** The options of a call, with their types. Values of type `any` are checked where they are used. */
export type OptionTypes<Options = Record<string, unknown>> = Record<keyof Options, "boolean" | "function" | "any">;

/** Throws for an unknown option, and warns of a value of the wrong type. */
export function checkOptions(options: unknown, types: OptionTypes, what: string, warn?: WarningHandler): void {
  if (options == null) return;
  if (typeof options !== "object") {
    warnOnce(`the options for ${what} must be an object, so this ${typeof options} is ignored; the options are ${Object.keys(types).join(", ")}`, warn);
    return;
  }
  for (const name of Object.keys(options)) {
    const value: unknown = Reflect.get(options, name);
    if (value === undefined) continue;
    if (!Object.hasOwn(types, name)) throw unknownOption(name, Object.keys(types), what);
    if (value !== null && types[name] !== "any" && typeof value !== types[name]) {
      warnOnce(`the option ${name} for ${what} must be of type ${String(types[name])}, not ${typeof value}`, warn);
    }
  }
}

/** The error for an unknown option. It names the nearest valid option, if there is one. */
export function unknownOption(name: string, known: string[], what: string, note = ""): TypeError {
  const stem = stemOf(name);
  const meant = known.find((option) => stemOf(option) === stem)
    ?? Object.entries(OTHER_NAMES).find(([option, names]) => known.includes(option) && names.split(" ").includes(stem))?.[0]
    ?? closest(name, known, stemOf) ?? closest(name, known);
  const value = meant?.endsWith("Ms") ? "milliseconds" : VALUES[meant ?? ""];
  const listed = Object.entries(ADVICE).find(([names]) => names.split(" ").includes(normalized(name)))?.[1];
  const advice = meant === undefined ? (listed ?? `the options are ${known.join(", ")}`) : `use ${meant}${value ? ` (${value})` : ""}`;
  return new TypeError(`unknown option "${name}" for ${what}; ${advice}${note}`);
}

/** The candidate that differs from a name by one typo, or by two if the name is long. */
export function closest(name: string, candidates: string[], simplify = normalized): string | undefined {
  const given = simplify(name);
  const within = (typos: number): string | undefined => candidates.find((other) => isWithin(given, simplify(other), typos));
  return within(given.length < 3 ? 0 : 1) ?? (given.length < 8 ? undefined : within(2));
}

/** Whether that many insertions, deletions, replacements or swaps make two strings equal. */
function isWithin(one: string, other: string, typos: number): boolean {
  if (one === other || typos === 0) return one === other;
  let at = 0;
  while (one[at] === other[at]) at += 1;
  const skip = (left: number, right: number): boolean => isWithin(one.slice(at + left), other.slice(at + right), typos - 1);
  return skip(1, 0) || skip(0, 1) || skip(1, 1) || (one[at] === other[at + 1] && one[at + 1] === other[at] && skip(2, 2));
}

function normalized(name: string): string {
  return name.toLowerCase().replace(/[_-]/g, "");
}

function stemOf(name: string): string {
  return normalized(name).replace(/(ms|millis|(milli)?seconds|secs?|minutes)$/, "");
}
