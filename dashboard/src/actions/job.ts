// Actions on a single job.
import { change, randomId } from "../api/change";
import { call, CallError, type Versioned } from "../api/client";
import { isBatch } from "../api/jobs";
import { keepsNumbers, parseExactly, pretty } from "../api/json";
import { tokenQueues } from "../api/status";
import type { ChangeRequest, GetResponse, Job, RetryRequest } from "../api/types.gen";
import { command, flags } from "../text/command";
import { capitalize, number, shortKey } from "../text/format";
import { parseWholeNumber } from "../text/parse";
import { OverridableError, type Action, type Confirmation, type Field, type Form, type Outcome } from "./action";
import { describeUnsearched, effectOf, effectOnDependents, VERBS, type Verb } from "./bulk";

const CALLS = { retry: "POST /work/retry", cancel: "POST /work/cancel", discard: "POST /work/discard" } as const;

/** A job as the page has shown it. The server refuses a change if the job has changed since. */
export type SeenJob = Versioned<Pick<Job, "work_id">>;

/** `GET /work/get` lists at most this many dependents. */
const DEPENDENTS_MAX = 100;

export function parsePayload(text: string, noun = "payload"): unknown {
  if (!keepsNumbers() && /\d/.test(text))
    throw new Error(`This browser could alter numbers in the ${noun}. Update it, or use the command line.`);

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

function confirmationOf(verb: Verb, job: GetResponse): Confirmation | undefined {
  const { work_id, state, children, dependents = [] } = job;
  const title = `${capitalize(verb)} ${work_id}?`;
  const button = `${capitalize(verb)} the ${isBatch(job) ? "batch" : "job"}`;
  const text = children ? `${effectOnChildren(verb, job)} ${effectOf(verb)}` : effectOf(verb);

  if (verb === "retry" && state === "completed")
    return { title, button, text: RUNS_AGAIN, consent: "I have checked that this work may be done twice" };
  if (job.archived) return { title, button, text: `${text} Earlier archived jobs with this id are erased too.` };
  if (verb === "retry") return children && { title, button, text };
  // The server refuses to discard a completed job that others wait for.
  if (!dependents.length || state === "completed") return { title, button, text };

  const count = `${number(dependents.length)}${dependents.length < DEPENDENTS_MAX ? "" : " or more"}`;
  return { title, button, text: `${text} ${effectOnDependents(count, "it")}`, names: dependents.map((other) => other.work_id) };
}

export function jobAction(verb: Verb, job: Versioned<GetResponse>): Action {
  const { work_id } = job;
  const done = () => `${work_id} ${VERBS[verb].done}`;
  const confirm = confirmationOf(verb, job);
  const options = job.state === "completed" ? { force: true } : {};
  const calls = {
    retry: () => retry(job, options).then(done),
    // A cancel is meant for any unfinished state, and the server refuses the others.
    cancel: () => call(CALLS.cancel, {}, { work_id }).then(done),
    discard: () => discard(job),
  };
  return {
    label: `${capitalize(verb)}${confirm ? "…" : ""}`,
    tone: VERBS[verb].tone,
    requires: CALLS[verb],
    command: verb === "retry" ? retryCommand(work_id, options) : command(verb, work_id),
    confirm,
    run: calls[verb],
  };
}

/** Throws if a new job has taken an archived job's id, because a discard would erase that job instead. */
async function requireArchived(work_id: string) {
  const current = await call("GET /work/get/{work_id}", { work_id }).catch((error: CallError) => {
    if (error.code !== "not_found") throw error;
  });
  if (current && !current.archived && !current.tombstone) throw new Error(`A new job has the id ${work_id}. Close this dialog to see it.`);
}

async function discard({ work_id, recordVersion, archived }: Versioned<Job>): Promise<Outcome> {
  // With a version, the server wouldn't search the archives.
  if (archived) await requireArchived(work_id);
  const ifVersion = archived ? undefined : recordVersion;

  const { unsearched = [] } = await change(CALLS.discard, {}, { work_id }, { ifVersion, timeoutMs: 60_000 });
  const text = `${work_id} discarded`;
  return unsearched.length ? { text: `${text}. ${describeUnsearched(unsearched)}`, isWarning: true } : text;
}

/** What a retry forgets, beside the errors that the job hasn't acted on, and the refusals that the user has overridden. */
type RetryOptions = Pick<RetryRequest, "fresh" | "only" | "force" | "ignore_dependencies">;

function retryCommand(work_id: string, { fresh, only = [], force, ignore_dependencies }: RetryOptions): string {
  const switches = Object.entries({ "--ignore-dependencies": ignore_dependencies, "--fresh": fresh, "--force": force });
  const chosen = switches.filter(([, isOn]) => isOn).map(([flag]) => flag);
  return command("retry", work_id, ...only.map((name) => `--only=${name}`), ...chosen);
}

async function retry(job: SeenJob, options: RetryOptions = {}) {
  try {
    await change(CALLS.retry, {}, { work_id: job.work_id, ...options }, { ifVersion: job.recordVersion });
  } catch (error) {
    if (!(error instanceof CallError)) throw error;
    const { field, later_steps } = error.details ?? {};
    if (Array.isArray(later_steps))
      throw new OverridableError(error.message, forceRetry(job, options, error.message, later_steps.map(String)));
    if (field === "force") throw new OverridableError(error.message, forceRepeat(job, options, error.message));
    if (field === "ignore_dependencies") throw new OverridableError(error.message, retryIgnoringDependencies(job, options));
    throw error;
  }
}

function retryAnyway(job: SeenJob, options: RetryOptions, confirm: Confirmation): Action {
  return {
    label: "Retry anyway…",
    tone: "danger",
    requires: CALLS.retry,
    command: retryCommand(job.work_id, options),
    confirm,
    run: () => retry(job, options).then(() => `${job.work_id} retried`),
  };
}

function retryIgnoringDependencies(job: SeenJob, options: RetryOptions): Action {
  const confirm = {
    title: `Retry ${job.work_id} without its dependencies?`,
    text: "A job that it depends on expired or became a dead letter, and can't be retried any more. This job would run without that work.",
    button: "Ignore dependencies and retry",
  };
  return retryAnyway(job, { ...options, ignore_dependencies: true }, confirm);
}

function forceRetry(job: SeenJob, options: RetryOptions, refusal: string, laterSteps: string[]): Action {
  const confirm = {
    title: `${job.work_id} has already acted on this outcome`,
    refusal,
    text: "A retry doesn't undo the steps that began after it:",
    names: laterSteps,
    consent: "I have checked these steps, and the job may take another path",
    button: "Force the retry",
  };
  return retryAnyway(job, { ...options, force: true }, confirm);
}

/** For a completed workflow, or a child whose parent has gone on. The server no longer knows which steps followed. */
function forceRepeat(job: SeenJob, options: RetryOptions, refusal: string): Action {
  const confirm = {
    title: `Run ${job.work_id} again?`,
    refusal,
    text: "A retry doesn't undo a refund or any other compensation.",
    consent: "I have checked that this work may still be done",
    button: "Force the retry",
  };
  return retryAnyway(job, { ...options, force: true }, confirm);
}

/** The server also retries a stopped job by itself, at growing intervals. */
export const retryStoppedJob = (job: SeenJob): Action => ({
  label: "Retry now",
  tone: "primary",
  requires: CALLS.retry,
  command: command("retry", job.work_id),
  run: () => retry(job).then(() => `${job.work_id} retried`),
});

export function startJobOver(job: Versioned<GetResponse>): Action {
  const { work_id, children } = job;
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
    run: () => retry(job, { fresh: true }).then(() => `${work_id} starts over`),
  };
}

/** Runs one failed step, or the unsuccessful children of one set, again. */
export function retryOnly(job: SeenJob, name: string, what: "step" | "children"): Action {
  const { work_id } = job;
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
    run: () => retry(job, options).then(() => `${work_id} retried`),
  };
}

/** A command with a job's id and a name, which may start with a hyphen. */
function commandWithName(verb: string, work_id: string, name: string, options: string[] = []): string {
  return command(verb, ...(name.startsWith("-") ? [...options, "--", work_id, name] : [work_id, name, ...options]));
}

export function sendMessage(work_id: string, topics: string[]): Form<"topic" | "value"> {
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
        run: () => change("POST /work/send", {}, { work_id, topic, value }).then(() => `Message sent to ${work_id}`),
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

function changeJob({ work_id, recordVersion }: SeenJob, changes: Omit<ChangeRequest, "work_id">) {
  return change("POST /work/change", {}, { work_id, ...changes, by: "dashboard" }, { ifVersion: recordVersion });
}

export function moveJobBack(job: SeenJob, source: string): Action {
  const { work_id } = job;
  return {
    label: "Move back",
    tone: "primary",
    requires: "POST /work/change",
    command: command("move", "--back", work_id),
    run: () => changeJob(job, { back: true }).then(() => `${work_id} moved back to ${source}`),
  };
}

export function runJobNow(job: SeenJob): Action {
  const { work_id } = job;
  return {
    label: "Run now",
    requires: "POST /work/change",
    command: command("change", work_id, "--delay", "0s"),
    run: () => changeJob(job, { delay_ms: 0 }).then(() => `${work_id} is ready to run`),
  };
}

/** The field for the queue of a new job. A token for some queues must name one. */
export const queueField = (value?: string): Field => ({
  label: "Queue",
  kind: "queue",
  value,
  placeholder: tokenQueues.value || "default",
  isRequired: tokenQueues.value !== "",
});

export function addJob(queue?: string): Form<"queue" | "type" | "payload" | "priority" | "delay"> {
  // The id stays within a dialog, so that a second try after a lost response adds no second job.
  const work_id = randomId();
  return {
    label: "Add a job…",
    requires: "POST /work/add",
    title: "Add a job",
    button: "Add the job",
    fields: {
      queue: queueField(queue),
      type: { label: "Type", apiNames: ["work_type"], placeholder: "default" },
      payload: { label: "Payload (JSON)", kind: "json", value: "{}" },
      priority: { label: "Priority (0 to 100)", kind: "number", placeholder: "50" },
      delay: { label: "Delay", apiNames: ["delay_ms"], placeholder: "none, or 10m" },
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

/** Returns a failed job's version after an edit. If somebody else has changed the job too, returns the old one, which is refused. */
async function afterEdit(edited: Versioned<Job>): Promise<SeenJob> {
  const factsOf = (job: Job) => pretty([job.state, job.queue, job.priority, job.payload, job.attempts.at(-1)?.token]);
  const current = await call("GET /work/get/{work_id}", { work_id: edited.work_id });
  return factsOf(current) === factsOf(edited) ? current : edited;
}

/** Changes a waiting job, or changes a failed job and then retries it. */
export function editJob(job: Versioned<Job>): Form<"queue" | "priority" | "payload"> {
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
          if (changes.length) await changeJob(job, { payload, queue, priority });
          if (isRetry) await retry(await afterEdit({ ...job, queue: values.queue, priority: priority ?? job.priority, payload: edited }));
          return `${work_id} ${changes.length ? "changed" : "unchanged"}${isRetry ? " and retried" : ""}`;
        },
      };
    },
  };
}
