// Actions on a single job.
import { call, CallError } from "../api/client";
import { isBatch } from "../api/jobs";
import { parseExactly, pretty } from "../api/json";
import type { GetResponse, Job } from "../api/types.gen";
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

export function jobAction(verb: Verb, job: GetResponse): Action {
  const { work_id, children } = job;
  const { tone, done, effect } = VERBS[verb];
  const label = capitalize(verb);
  const asks = verb !== "retry" || children !== undefined;
  const text = children ? `${effectOnChildren(verb, job)} ${effect}` : effect;
  return {
    label: asks ? `${label}…` : label,
    tone,
    requires: CALLS[verb],
    command: command(verb, work_id),
    confirm: asks ? { title: `${label} ${work_id}?`, text, button: `${label} the ${isBatch(job) ? "batch" : "job"}` } : undefined,
    run: () => (verb === "retry" ? retry(work_id) : call(CALLS[verb], {}, { work_id })).then(() => `${work_id} ${done}`),
  };
}

async function retry(work_id: string, fresh?: true) {
  try {
    await call(CALLS.retry, {}, { work_id, fresh });
  } catch (error) {
    if (!(error instanceof CallError) || error.details?.field !== "ignore_dependencies") throw error;
    throw new OverridableError(error.message, retryIgnoringDependencies(work_id, fresh));
  }
}

function retryIgnoringDependencies(work_id: string, fresh?: true): Action {
  return {
    label: "Retry anyway…",
    tone: "danger",
    requires: CALLS.retry,
    command: command("retry", work_id, "--ignore-dependencies", ...(fresh ? ["--fresh"] : [])),
    confirm: {
      title: `Retry ${work_id} without its dependencies?`,
      text:
        "A job that it depends on expired or became a dead letter, and can't be retried any more. " +
        "This job would run without that work.",
      button: "Ignore dependencies and retry",
    },
    run: () => call(CALLS.retry, {}, { work_id, fresh, ignore_dependencies: true }).then(() => `${work_id} retried`),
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
        "To resume where it stopped, use Retry.",
      button: "Forget and retry",
    },
    run: () => retry(work_id, true).then(() => `${work_id} starts over`),
  };
}

function signal(work_id: string, name: string, value?: unknown): Pick<Action, "command" | "run"> {
  const options = flags({ value: JSON.stringify(value) });
  return {
    command: command("signal", ...(name.startsWith("-") ? [...options, "--", work_id, name] : [work_id, name, ...options])),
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
  // With one id per dialog, a second try after a lost answer doesn't add a second job.
  const work_id = [...crypto.getRandomValues(new Uint32Array(3))].map((part) => part.toString(36)).join("");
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
