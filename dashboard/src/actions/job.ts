// Actions on a single job.
import { call, CallError } from "../api/client";
import { isBatch } from "../api/jobs";
import { parseExactly, pretty } from "../api/json";
import type { GetResponse, Job, RetryRequest } from "../api/types.gen";
import { command, flags } from "../text/command";
import { capitalize, shortKey } from "../text/format";
import { parseWholeNumber } from "../text/parse";
import { OverridableError, type Action, type Confirmation, type Form } from "./action";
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

/** What a retry forgets, beside the errors that the job hasn't acted on, and the refusals that the user has overridden. */
type RetryOptions = Pick<RetryRequest, "fresh" | "only" | "force" | "ignore_dependencies">;

function retryCommand(work_id: string, { fresh, only = [], force, ignore_dependencies }: RetryOptions): string {
  const switches = Object.entries({ "--ignore-dependencies": ignore_dependencies, "--fresh": fresh, "--force": force });
  const chosen = switches.filter(([, isOn]) => isOn).map(([flag]) => flag);
  return command("retry", work_id, ...only.map((name) => `--only=${name}`), ...chosen);
}

async function retry(work_id: string, options: RetryOptions = {}) {
  try {
    await call(CALLS.retry, {}, { work_id, ...options });
  } catch (error) {
    if (!(error instanceof CallError)) throw error;
    const { field, later_steps } = error.details ?? {};
    if (Array.isArray(later_steps))
      throw new OverridableError(error.message, forceRetry(work_id, options, error.message, later_steps.map(String)));
    if (field === "force") throw new OverridableError(error.message, forceRepeat(work_id, options, error.message));
    if (field === "ignore_dependencies") throw new OverridableError(error.message, retryIgnoringDependencies(work_id, options));
    throw error;
  }
}

function retryAnyway(work_id: string, options: RetryOptions, confirm: Confirmation): Action {
  return {
    label: "Retry anyway…",
    tone: "danger",
    requires: CALLS.retry,
    command: retryCommand(work_id, options),
    confirm,
    run: () => retry(work_id, options).then(() => `${work_id} retried`),
  };
}

function retryIgnoringDependencies(work_id: string, options: RetryOptions): Action {
  const confirm = {
    title: `Retry ${work_id} without its dependencies?`,
    text: "A job that it depends on expired or became a dead letter, and can't be retried any more. This job would run without that work.",
    button: "Ignore dependencies and retry",
  };
  return retryAnyway(work_id, { ...options, ignore_dependencies: true }, confirm);
}

function forceRetry(work_id: string, options: RetryOptions, refusal: string, laterSteps: string[]): Action {
  const confirm = {
    title: `${work_id} has already acted on this outcome`,
    refusal,
    text: "A retry doesn't undo the steps that began after it:",
    names: laterSteps,
    consent: "I have checked these steps, and the job may take another path",
    button: "Force the retry",
  };
  return retryAnyway(work_id, { ...options, force: true }, confirm);
}

/** For a completed workflow, or a child whose parent has gone on. The server no longer knows which steps followed. */
function forceRepeat(work_id: string, options: RetryOptions, refusal: string): Action {
  const confirm = {
    title: `Run ${work_id} again?`,
    refusal,
    text: "A retry doesn't undo a refund or any other compensation.",
    consent: "I have checked that this work may still be done",
    button: "Force the retry",
  };
  return retryAnyway(work_id, { ...options, force: true }, confirm);
}

/** The server also retries a stopped job by itself, at growing intervals. */
export const retryStoppedJob = (work_id: string): Action => ({
  label: "Retry now",
  tone: "primary",
  requires: CALLS.retry,
  command: command("retry", work_id),
  run: () => retry(work_id).then(() => `${work_id} retried`),
});

export function startJobOver({ work_id, children }: GetResponse): Action {
  return {
    label: "Start over…",
    tone: "danger",
    requires: CALLS.retry,
    command: command("retry", work_id, "--fresh"),
    confirm: {
      title: `Start ${work_id} over?`,
      text:
        "The job forgets its steps, checkpoint and received messages, so every step runs again. " +
        (children ? "Its unfinished children are cancelled, and it adds all of its children again. " : "") +
        "To resume where it stopped, use Retry.",
      button: "Forget and retry",
    },
    run: () => retry(work_id, { fresh: true }).then(() => `${work_id} starts over`),
  };
}

/** Runs one failed step, or the unsuccessful children of one set, again. */
export function retryOnly(work_id: string, name: string, what: "step" | "children"): Action {
  const options = { only: [name] };
  return {
    label: what === "step" ? "Retry this step…" : "Retry these children…",
    requires: CALLS.retry,
    command: retryCommand(work_id, options),
    confirm: {
      title: `Retry “${shortKey(name)}” of ${work_id}?`,
      text: `${what === "step" ? "This step runs" : "Its unsuccessful children run"} again, and all other outcomes stay.`,
      button: `Retry the ${what}`,
    },
    run: () => retry(work_id, options).then(() => `${work_id} retried`),
  };
}

/** A command with a job's id and a name, which may start with a hyphen. */
function commandWithName(verb: string, work_id: string, name: string, options: string[] = []): string {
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
        command: commandWithName("send", work_id, topic, flags({ value: JSON.stringify(value) })),
        run: () => call("POST /work/send", {}, { work_id, topic, value, key }).then(() => `Message sent to ${work_id}`),
      };
    },
  };
}

export const wakeJob = (work_id: string, name: string): Action => ({
  label: "Wake now",
  requires: "POST /work/wake",
  command: commandWithName("wake", work_id, name),
  run: () => call("POST /work/wake", {}, { work_id, name }).then(() => `${work_id} woken`),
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
