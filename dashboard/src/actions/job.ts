// Actions on a single job.
import { call, CallError } from "../api/client";
import { isBatch } from "../api/jobs";
import { parseExactly, pretty } from "../api/json";
import type { GetResponse, Job, RetryRequest } from "../api/types.gen";
import { command, flags } from "../text/command";
import { capitalize, shortKey } from "../text/format";
import { parseWholeNumber } from "../text/parse";
import { OverridableError, type Action, type Form } from "./action";
import { VERBS, type Verb } from "./bulk";

const CALLS = { retry: "POST /work/retry", cancel: "POST /work/cancel", discard: "POST /work/discard" } as const;

export function parsePayload(text: string, noun = "payload"): unknown {
  try {
    return parseExactly(text);
  } catch (error) {
    throw new Error(`The ${noun} isn't valid JSON: ${(error as Error).message}`);
  }
}

/** What an action on a parent or a batch does to its children. */
function effectOnChildren(verb: Verb, job: Job): string {
  if (verb === "cancel") return "Its unfinished children are cancelled too, and so are their children.";
  if (verb === "discard") return "Its unfinished children are cancelled, and the others remain as ordinary jobs.";
  const exception = isBatch(job) ? "" : ", unless the job has already handled their failure";
  return `Its failed, cancelled and expired children are retried too${exception}. Completed children don't run again.`;
}

/** The warning for a retry that makes a job forget an outcome. */
const COMPENSATIONS = "If the job has made a refund or another compensation, add a new job instead: this one would go on as if it hadn't.";
/** Nothing shows whether a completed job had steps, so every one gets this. */
const RUNS_AGAIN = "It has completed, so all its work is done again. A workflow repeats every step, even if it had refunded the first run.";

export function jobAction(verb: Verb, job: GetResponse): Action {
  const { work_id, children } = job;
  const { tone, done, effect } = VERBS[verb];
  const label = capitalize(verb);
  const isRerun = verb === "retry" && job.state === "completed";
  const asks = verb !== "retry" || isRerun || children !== undefined;
  const text = isRerun ? RUNS_AGAIN : children ? `${effectOnChildren(verb, job)} ${effect}` : effect;
  return {
    label: asks ? `${label}…` : label,
    tone,
    requires: CALLS[verb],
    command: command(verb, work_id),
    confirm: asks ? { title: `${label} ${work_id}?`, text, button: `${label} the ${isBatch(job) ? "batch" : "job"}` } : undefined,
    run: () => (verb === "retry" ? retry(work_id) : call(CALLS[verb], {}, { work_id })).then(() => `${work_id} ${done}`),
  };
}

/** What a retry forgets, beside the errors that the job hasn't acted on. */
type Forgotten = Pick<RetryRequest, "fresh" | "only">;

const retryFlags = ({ fresh, only = [] }: Forgotten) => [...(fresh ? ["--fresh"] : []), ...only.map((name) => `--only=${name}`)];

async function retry(work_id: string, forgotten: Forgotten = {}) {
  try {
    await call(CALLS.retry, {}, { work_id, ...forgotten });
  } catch (error) {
    if (!(error instanceof CallError) || error.details?.field !== "ignore_dependencies") throw error;
    throw new OverridableError(error.message, retryIgnoringDependencies(work_id, forgotten));
  }
}

function retryIgnoringDependencies(work_id: string, forgotten: Forgotten): Action {
  return {
    label: "Retry anyway…",
    tone: "danger",
    requires: CALLS.retry,
    command: command("retry", work_id, "--ignore-dependencies", ...retryFlags(forgotten)),
    confirm: {
      title: `Retry ${work_id} without its dependencies?`,
      text:
        "A job that it depends on expired or became a dead letter, and can't be retried any more. " +
        "This job would run without that work.",
      button: "Ignore dependencies and retry",
    },
    run: () => call(CALLS.retry, {}, { work_id, ...forgotten, ignore_dependencies: true }).then(() => `${work_id} retried`),
  };
}

export function startJobOver({ work_id, children }: GetResponse): Action {
  return {
    label: "Start over…",
    tone: "danger",
    requires: CALLS.retry,
    command: command("retry", work_id, "--fresh"),
    confirm: {
      title: `Start ${work_id} over?`,
      text:
        "The job forgets its steps, checkpoint and signals, so every step runs again. " +
        (children ? "Its unfinished children are cancelled, and it adds all of its children again. " : "") +
        `To resume where it stopped, use Retry. ${COMPENSATIONS}`,
      button: "Forget and retry",
    },
    run: () => retry(work_id, { fresh: true }).then(() => `${work_id} starts over`),
  };
}

/** Runs one failed step, or the unsuccessful children of one set, again. */
export function retryOnly(work_id: string, name: string, what: "step" | "children"): Action {
  const forgotten = { only: [name] };
  return {
    label: what === "step" ? "Retry this step…" : "Retry these children…",
    requires: CALLS.retry,
    command: command("retry", work_id, ...retryFlags(forgotten)),
    confirm: {
      title: `Retry “${shortKey(name)}” of ${work_id}?`,
      text: `${what === "step" ? "This step runs" : "Its unsuccessful children run"} again, and all other outcomes stay. ${COMPENSATIONS}`,
      button: `Retry the ${what}`,
    },
    run: () => retry(work_id, forgotten).then(() => `${work_id} retried`),
  };
}

/** The command that sends a signal or a message. */
function deliveryCommand(verb: string, work_id: string, name: string, value?: unknown): string {
  const options = flags({ value: JSON.stringify(value) });
  return command(verb, ...(name.startsWith("-") ? [...options, "--", work_id, name] : [work_id, name, ...options]));
}

/** An id that stays the same within a dialog, so that a second try after a lost response does nothing twice. */
const dialogId = () => [...crypto.getRandomValues(new Uint32Array(3))].map((part) => part.toString(36)).join("");

export function sendMessage(work_id: string, topics: string[]): Form<"topic" | "value"> {
  const key = dialogId();
  return {
    label: "Send message…",
    tone: "primary",
    requires: "POST /work/send",
    title: `Send a message to ${work_id}`,
    button: "Send the message",
    fields: {
      topic: { label: "Topic", value: topics[0], options: Object.fromEntries(topics.map((topic) => [topic, shortKey(topic)])) },
      value: { label: "Value (JSON, optional)", kind: "json" },
    },
    toAction({ topic, ...values }) {
      const value = values.value ? parsePayload(values.value, "value") : undefined;
      return {
        command: deliveryCommand("send", work_id, topic, value),
        run: () => call("POST /work/send", {}, { work_id, topic, value, key }).then(() => `Message sent to ${work_id}`),
      };
    },
  };
}

function signal(work_id: string, name: string, value?: unknown): Pick<Action, "command" | "run"> {
  return {
    command: deliveryCommand("signal", work_id, name, value),
    run: () => call("POST /work/signal", {}, { work_id, name, value }).then(() => `Signal sent to ${work_id}`),
  };
}

export function sendSignal(work_id: string, name: string): Form<"value"> {
  return {
    label: "Send signal…",
    tone: "primary",
    requires: "POST /work/signal",
    title: `Send “${shortKey(name)}” to ${work_id}`,
    button: "Send the signal",
    fields: { value: { label: "Value (JSON, optional)", kind: "json" } },
    toAction: ({ value }) => signal(work_id, name, value ? parsePayload(value, "value") : undefined),
  };
}

/** A signal with a sleep's name ends that sleep. */
export const wakeJob = (work_id: string, name: string): Action => ({
  label: "Wake now",
  requires: "POST /work/signal",
  ...signal(work_id, name),
});

export function moveJobBack(work_id: string, source: string): Action {
  return {
    label: "Move back",
    tone: "primary",
    requires: "POST /work/change",
    command: command("move", "--back", work_id),
    run: () => call("POST /work/change", {}, { work_id, back: true, by: "dashboard" }).then(() => `${work_id} moved back to ${source}`),
  };
}

export function runJobNow(work_id: string): Action {
  return {
    label: "Run now",
    requires: "POST /work/change",
    command: command("change", work_id, "--delay", "0s"),
    run: () => call("POST /work/change", {}, { work_id, delay_ms: 0, by: "dashboard" }).then(() => `${work_id} is ready to run`),
  };
}

export function addJob(queue?: string): Form<"queue" | "type" | "payload" | "priority" | "delay"> {
  const work_id = dialogId();
  return {
    label: "Add a job…",
    requires: "POST /work/add",
    title: "Add a job",
    button: "Add the job",
    fields: {
      queue: { label: "Queue", kind: "queue", value: queue, placeholder: "default" },
      type: { label: "Type", placeholder: "default" },
      payload: { label: "Payload (JSON)", kind: "json", value: "{}" },
      priority: { label: "Priority (0 to 100)", kind: "number", placeholder: "50" },
      delay: { label: "Delay", placeholder: "none, or 10m" },
    },
    toAction({ queue, type, priority, delay, ...values }) {
      const payload = parsePayload(values.payload);
      const job = {
        work_id,
        payload,
        queue: queue || undefined,
        work_type: type || undefined,
        priority: priority ? parseWholeNumber("Priority", priority) : undefined,
        delay_ms: delay || undefined,
      };
      return {
        command: command("add", queue || "default", ...flags({ type, priority, delay, payload: JSON.stringify(payload) })),
        run: () => call("POST /work/add", {}, job).then((added) => `Job ${work_id} added to ${added.queue}`),
      };
    },
  };
}

/** Changes a waiting job, or changes a failed job and then retries it. */
export function editJob(job: Job): Form<"queue" | "priority" | "payload"> {
  const { work_id } = job;
  const isRetry = job.state === "failed";
  return {
    label: isRetry ? "Edit and retry…" : "Edit…",
    requires: "POST /work/change",
    title: `Edit ${work_id}`,
    button: isRetry ? "Save and retry" : "Save",
    fields: {
      queue: { label: "Queue", kind: "queue", value: job.queue, isRequired: true },
      priority: { label: "Priority (0 to 100)", kind: "number", value: job.priority, isRequired: true },
      payload: { label: "Payload (JSON)", kind: "json", value: () => pretty(job.payload) },
    },
    toAction(values) {
      const edited = parsePayload(values.payload);
      const payload = pretty(edited) === pretty(job.payload) ? undefined : edited;
      const queue = values.queue === job.queue ? undefined : values.queue;
      const priority = values.priority === String(job.priority) ? undefined : parseWholeNumber("Priority", values.priority);
      const changes = flags({ to: queue, priority, payload: JSON.stringify(payload) });
      return {
        command: [changes.length && command("change", work_id, ...changes), isRetry && command("retry", work_id)]
          .filter(Boolean)
          .join(" && "),
        async run() {
          if (changes.length) await call("POST /work/change", {}, { work_id, payload, queue, priority, by: "dashboard" });
          if (isRetry) await retry(work_id);
          return `${work_id} ${changes.length ? "changed" : "unchanged"}${isRetry ? " and retried" : ""}`;
        },
      };
    },
  };
}
