// A job's life from left to right: waits, attempts and steps. A step shows its value or error on request.
import { useState } from "preact/hooks";
import { now } from "../api/clock";
import { HELD, knownWorker } from "../api/jobs";
import type { Attempt, Job, SavedSummary, WaitSummary } from "../api/types.gen";
import { capitalize, duration, number, shorten } from "../text/format";
import { currentError, stepFailureOf, toneOf } from "../text/outcome";
import { Panel } from "../ui/layout";
import { Time } from "../ui/text";
import { SavedValue, stepsOf } from "./saved";

const PHASES_MAX = 12;
const TITLE_MAX = 32;

interface Phase {
  title: string;
  tone: "soft" | "busy" | "good" | "bad" | "future";
  until: number;
  note?: string;
  /** Whether `title` is a step with a saved value. */
  hasValue?: boolean;
  error?: string;
}

/** The time after an attempt, or before the first. */
const pauseAfter = (attempt: Attempt | undefined, until: number, title = "Waited"): Phase => ({
  title: attempt?.waited_for ?? title,
  note: attempt?.waited_for && (attempt.slept ? "sleep" : "wait"),
  tone: "soft",
  until,
});

function phasesOf(job: Job, saved?: SavedSummary, wait?: WaitSummary): Phase[] {
  const { state, attempts, run_at_ms, ended_at_ms } = job;
  const steps = stepsOf(attempts, saved);
  const phases = attempts.flatMap((attempt, index) => {
    const own = steps
      .filter((step) => step.token === attempt.token)
      .map(({ name, error, saved_at_ms }): Phase => ({
        title: name,
        note: error ? "step failed" : "step",
        tone: error ? "bad" : "good",
        until: saved_at_ms,
        hasValue: !error,
        error,
      }));
    const rest = { tone: toneOf(attempt), until: attempt.ended_at_ms ?? now(), note: knownWorker(attempt.node_id) } as const;
    const [step, error] = stepFailureOf(attempt) ?? [];
    if (step && !own.some(({ title }) => title === step)) own.push({ ...rest, title: step, note: "step failed", error });
    if (attempt.end !== "released") own.push({ ...rest, title: `Attempt ${attempt.attempt}` });
    else if (!own.length) own.push({ ...rest, title: attempt.waited_for ? "Ran" : "Released" });
    return [pauseAfter(attempts[index - 1], attempt.claimed_at_ms), ...own];
  });
  const last = attempts.at(-1);
  if (ended_at_ms) return ended_at_ms === last?.ended_at_ms ? phases : [...phases, pauseAfter(last, ended_at_ms)];
  if (state === "scheduled" && run_at_ms && (!wait || (wait.sleep && wait.until_ms)))
    return [...phases, { ...pauseAfter(last, run_at_ms, currentError(job) ? "Backoff" : "Delay"), tone: "future" }];
  return HELD.includes(state) ? phases : [...phases, pauseAfter(last, now(), "Waiting")];
}

/** Logarithmic, so that short phases stay visible beside long ones. */
const widthOf = (ms: number) => 1 + Math.log10(1 + ms / 50);
const keyOf = ({ title, until }: Phase) => `${until} ${title}`;

export function Timeline({ job, saved, wait }: { job: Job; saved?: SavedSummary; wait?: WaitSummary }) {
  const [openKey, setOpenKey] = useState<string>();
  const phases = job.tombstone ? [] : phasesOf(job, saved, wait);
  const open = phases.find((phase) => keyOf(phase) === openKey);
  const earlier = phases.length > PHASES_MAX + 1 ? phases.splice(0, phases.length - PHASES_MAX) : [];
  if (earlier.length) phases.unshift(pauseAfter(undefined, earlier.at(-1)!.until, `${number(earlier.length)} earlier`));
  return (
    <>
      <ol class="timeline" aria-label="Timeline">
        <li class="point">
          <span>Added</span>
          <small>
            <Time at={job.added_at_ms} as="seconds" />
          </small>
        </li>
        {phases.map((phase, index) => {
          const { title, note, tone, until, hasValue, error } = phase;
          const ms = Math.max(0, until - (phases[index - 1]?.until ?? job.added_at_ms ?? until));
          const name = <span title={title}>{shorten(title, TITLE_MAX)}</span>;
          return (
            <li key={index} class={tone} style={{ flexGrow: widthOf(ms) }}>
              {hasValue || error ? (
                <button
                  type="button"
                  class="link"
                  aria-expanded={phase === open}
                  onClick={() => setOpenKey(phase === open ? undefined : keyOf(phase))}
                >
                  {name}
                </button>
              ) : (
                name
              )}
              <small>
                {note && `${note}, `}
                {duration(ms)}
              </small>
            </li>
          );
        })}
        {job.ended_at_ms !== undefined && (
          <li class={`point ${job.state}`}>
            <span>{capitalize(job.state)}</span>
            <small>
              <Time at={job.ended_at_ms} as="seconds" />
            </small>
          </li>
        )}
      </ol>
      {open && (
        <Panel key={openKey} title={`${open.error ? "Error" : "Value"} of step “${open.title}”`}>
          {open.error ? <p class="error-line bad">{open.error}</p> : <SavedValue id={job.work_id} name={open.title} />}
        </Panel>
      )}
    </>
  );
}
