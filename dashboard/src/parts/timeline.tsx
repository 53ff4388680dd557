// A job's life from left to right: waits and attempts.
import { now } from "../api/clock";
import { knownWorker } from "../api/jobs";
import type { Job, WaitSummary } from "../api/types.gen";
import { capitalize, duration, plural } from "../text/format";
import { Time } from "../ui/text";

const ATTEMPTS_MAX = 4;

interface Phase {
  title: string;
  worker?: string;
  tone: "waiting" | "busy" | "good" | "bad" | "future";
  ms: number;
}

function phasesOf({ state, added_at_ms, attempts, run_at_ms, ended_at_ms }: Job, wait?: WaitSummary): Phase[] {
  const phases: Phase[] = [];
  const shown = attempts.slice(-ATTEMPTS_MAX);
  let at = added_at_ms ?? shown[0]?.claimed_at_ms ?? now();
  const addPhase = (until: number, title: string, tone: Phase["tone"], worker?: string) => {
    if (until > at || worker) phases.push({ title, worker, tone, ms: Math.max(0, until - at) });
    at = until;
  };
  for (const [index, { claimed_at_ms, ended_at_ms, end, node_id, attempt }] of shown.entries()) {
    const skipped = index === 0 ? attempts.length - shown.length : 0;
    addPhase(claimed_at_ms, skipped ? plural(skipped, "earlier attempt") : "Waited", "waiting");
    const tone = !end ? "busy" : end === "completed" ? "good" : end === "released" ? "waiting" : "bad";
    addPhase(ended_at_ms ?? now(), `Attempt ${attempt}`, tone, node_id);
  }
  if (wait?.sleep && wait.until_ms) addPhase(wait.until_ms, "Sleep", "future");
  else if (wait) addPhase(now(), "Waiting", "waiting");
  else if (state === "scheduled" && run_at_ms) addPhase(run_at_ms, "Delay", "future");
  else if (state === "pending" || state === "blocked") addPhase(now(), "Waiting", "waiting");
  else if (ended_at_ms && !shown.length) addPhase(ended_at_ms, "Waited", "waiting");
  return phases;
}

/** Logarithmic, so that short phases stay visible beside long ones. */
const widthOf = (ms: number) => 1 + Math.log10(1 + ms / 50);

export function Timeline({ job, wait }: { job: Job; wait?: WaitSummary }) {
  return (
    <ol class="timeline" aria-label="Timeline">
      <li class="point">
        <span>Added</span>
        <small>
          <Time at={job.added_at_ms} as="seconds" />
        </small>
      </li>
      {phasesOf(job, wait).map(({ title, worker, tone, ms }, index) => (
        <li key={index} class={tone} style={{ flexGrow: widthOf(ms) }}>
          <span>{title}</span>
          <small>
            {knownWorker(worker) && `${worker}, `}
            {duration(ms)}
          </small>
        </li>
      ))}
      {job.ended_at_ms !== undefined && (
        <li class={`point ${job.state}`}>
          <span>{capitalize(job.state)}</span>
          <small>
            <Time at={job.ended_at_ms} as="seconds" />
          </small>
        </li>
      )}
    </ol>
  );
}
