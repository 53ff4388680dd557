// What a job has saved: its steps, errors, waits, messages and last checkpoint.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { retryOnly } from "../actions/job";
import { ENDED, HELD } from "../api/jobs";
import { pretty } from "../api/json";
import { useLive } from "../api/live";
import type { Attempt, FailedStep, Job, JobState, SavedSummary, WaitSummary } from "../api/types.gen";
import { bytes, duration, elapsed, number, plural } from "../text/format";
import { ActionButton } from "../ui/action-button";
import { Disclosure, ErrorBox, Panel } from "../ui/layout";
import { CopyButton, LongKey, Time } from "../ui/text";
import { Value } from "../ui/value";

/** A job may have 1,000 steps. A list starts with this many of the newest. */
const ROWS_AT_FIRST = 10;

/** Returns the saved and failed steps in order. Only their ends are stored, so `ms` counts from the previous step or the claim. */
export function stepsOf(attempts: Attempt[], saved?: SavedSummary) {
  const failed = saved?.failed_steps?.map((step) => ({ ...step, error: `${step.type}: ${step.message}` })) ?? [];
  const steps: { name: string; saved_at_ms: number; error?: string }[] = [...(saved?.steps ?? []), ...failed];
  return steps
    .sort((one, other) => one.saved_at_ms - other.saved_at_ms)
    .map((step, index) => {
      const attempt = attempts.find(
        ({ claimed_at_ms, ended_at_ms = Infinity }) => claimed_at_ms <= step.saved_at_ms && step.saved_at_ms <= ended_at_ms,
      );
      const ms = attempt && step.saved_at_ms - Math.max(attempt.claimed_at_ms, steps[index - 1]?.saved_at_ms ?? 0);
      return { ...step, token: attempt?.token, ms };
    });
}

/** Loads and shows the value of a step. */
export function SavedValue({ id, name }: { id: string; name: string }) {
  const { data, error } = useLive("GET /work/saved/{work_id}", { work_id: id, name }, { changesWith: 0 });
  return data ? <Value value={Object.values(data.steps)[0]} /> : <ErrorBox error={error} />;
}

export function Saved({ job, saved }: { job: Job; saved: SavedSummary }) {
  const { work_id, state, attempts } = job;
  const { waits, checkpoint, checkpoint_at_ms, waiting_for, failed_steps = [], unread_messages = [], dropped_messages, restarts } = saved;
  return (
    <>
      {!!dropped_messages && <p class="callout">The job dropped {plural(dropped_messages, "unread message")}.</p>}
      <Entries
        title="Failed steps"
        entries={failed_steps}
        detail={(step) => (
          <>
            attempt {number(step.attempt)}, <Time at={step.saved_at_ms} />
          </>
        )}
        below={(step) => (
          <>
            <p class="bad">
              {step.type}
              {step.message && `: ${step.message}`}
            </p>
            <p class="soft">{outlookOf(step, state)}</p>
            {ENDED.includes(state) && (
              <p>
                <ActionButton action={retryOnly(job, step.name, "step")} />
              </p>
            )}
          </>
        )}
      />
      <Entries
        title="Steps"
        entries={stepsOf(attempts, saved).filter(({ error }) => !error)}
        onRequest={({ name }) => <SavedValue id={work_id} name={name} />}
        detail={(step) => (
          <>
            {step.ms !== undefined && `${duration(step.ms)}, `}
            <Time at={step.saved_at_ms} />
          </>
        )}
      />
      <Entries
        title="Started steps"
        entries={(saved.started_steps ?? []).map((name) => ({ name }))}
        detail={() => (HELD.includes(state) ? "no outcome yet" : "interrupted, and may have taken effect")}
      />
      <Entries
        title="Waits"
        entries={waits}
        detail={(wait) => statusOf(wait, wait.name === waiting_for, state)}
        below={({ name, topics, children }) =>
          topics ? (
            <p class="soft">
              Topics: <Topics topics={topics} />
            </p>
          ) : (
            children &&
            children.failed + children.cancelled + children.expired > 0 &&
            ENDED.includes(state) && (
              <p>
                <ActionButton action={retryOnly(job, name, "children")} />
              </p>
            )
          )
        }
      />
      <Entries
        title="Unread messages"
        entries={unread_messages.map((message) => ({ ...message, name: message.topic }))}
        detail={(message) => (
          <>
            {bytes(message.bytes)}, <Time at={message.sent_at_ms} />
          </>
        )}
      />
      {saved.number > 0 && (
        <Panel
          title={restarts ? "Restart state" : "Last checkpoint"}
          note={
            <>
              {restarts ? plural(restarts, "restart") : `No. ${number(saved.number)}`}, <Time at={checkpoint_at_ms ?? undefined} />
            </>
          }
          side={<CopyButton text={() => pretty(checkpoint)} label="Copy the checkpoint" />}
        >
          <Value value={checkpoint} />
        </Panel>
      )}
    </>
  );
}

/** The topics of a receive. */
export function Topics({ topics }: { topics: string[] }) {
  return (
    <>
      {topics.map((topic, index) => (
        <span key={index}>
          {index > 0 && " or "}“<LongKey text={topic} />”
        </span>
      ))}
    </>
  );
}

/** Whether and when a failed step runs again. */
function outlookOf({ final, retry_in_ms, reruns }: FailedStep, state: JobState): string {
  if (ENDED.includes(state))
    return reruns ? "A retry of the job runs this step again." : "A retry of the job replays this error without running the step.";
  if (final) return "The step gets no further attempt.";
  return retry_in_ms ? `The next attempt is in ${elapsed(retry_in_ms)}.` : "The next attempt is due.";
}

function statusOf({ status, sleep, children }: WaitSummary, isCurrent: boolean, state: JobState): string {
  if (children) {
    const total = children.total === 1 ? "1 child" : `${number(children.total)} children`;
    return `${status === "timed_out" ? "timed out, " : ""}${number(children.completed)} of ${total} completed`;
  }
  if (status === "signalled") return sleep ? "woken early" : "message received";
  if (status === "timed_out") return sleep ? "slept" : "timed out";
  // A wait stays open while steps run beside it, and until a woken job takes its message.
  if (!isCurrent) return ENDED.includes(state) ? "interrupted" : "open";
  return sleep ? "sleeping" : "waiting";
}

interface EntriesProps<Entry> {
  title: string;
  entries: Entry[];
  detail: (entry: Entry) => ComponentChildren;
  /** Paragraphs under the entry's name. */
  below?: (entry: Entry) => ComponentChildren;
  /** What a click on the entry's name shows. */
  onRequest?: (entry: Entry) => ComponentChildren;
}

function Entries<Entry extends { name: string }>({ title, entries, detail, below, onRequest }: EntriesProps<Entry>) {
  const [showsAll, setShowsAll] = useState(false);
  if (!entries.length) return null;
  const toggle = entries.length > ROWS_AT_FIRST && (
    <button type="button" class="link" onClick={() => setShowsAll(!showsAll)}>
      {showsAll ? `Show the last ${ROWS_AT_FIRST}` : `Show all ${number(entries.length)}`}
    </button>
  );
  return (
    <Panel title={title} side={toggle}>
      <ul class="list pairs saved">
        {entries.slice(showsAll ? 0 : -ROWS_AT_FIRST).map((entry, index) => (
          <li key={onRequest ? entry.name : index}>
            {onRequest ? (
              <Disclosure summary={<LongKey text={entry.name} />}>{onRequest(entry)}</Disclosure>
            ) : (
              <LongKey text={entry.name} />
            )}
            <span class="soft">{detail(entry)}</span>
            {below?.(entry)}
          </li>
        ))}
      </ul>
    </Panel>
  );
}
