// The troubles that the server reports, each with its remedy.
import { toggleQueue } from "../actions/queue";
import { outage, status } from "../api/status";
import type { Trouble } from "../api/types.gen";
import { href } from "../router";
import { ActionButton } from "../ui/action-button";
import { Message, Time } from "../ui/text";

/** The reports that no worker takes a queue's jobs, or has their task. Without a leader, no worker can. */
export function troublesOfWorkers(queue: string): Trouble[] {
  const troubles = outage.value ? [] : (status.value?.troubles ?? []);
  return troubles.filter(({ code, subject }) => code === "queue_unattended" && subject === queue);
}

export function TroubleItem({ trouble }: { trouble: Trouble }) {
  return (
    <div class={`trouble ${trouble.severity}`}>
      <h2>
        {trouble.headline} <Since trouble={trouble} />
      </h2>
      <Remedy trouble={trouble} />
    </div>
  );
}

export const Since = ({ trouble: { since_at_ms } }: { trouble: Trouble }) =>
  since_at_ms ? (
    <span class="since">
      since <Time at={since_at_ms} as="minutes" />
    </span>
  ) : null;

/** Shows the details and the server's advice, and buttons where the page can help. */
export function Remedy({ trouble }: { trouble: Trouble }) {
  const { headline, text, mend } = trouble;
  return (
    <div class="remedy">
      <p>
        {text.replace(/\.$/, "") !== headline && (
          <>
            <Message text={text} />{" "}
          </>
        )}
        <Message text={mend} />
      </p>
      <Buttons trouble={trouble} />
    </div>
  );
}

function Buttons({ trouble: { code, subject } }: { trouble: Trouble }) {
  if (code === "workflows_stopped")
    return (
      <a class="button" href={href("jobs", "", { state: "scheduled" })}>
        Show scheduled jobs
      </a>
    );
  if (!subject || location.hash === href("queues", subject)) return null;
  if (code === "queue_unattended" || code === "queue_misconfigured")
    return (
      <a class="button" href={href("queues", subject)}>
        Open the queue
      </a>
    );
  if (code === "schedule_late")
    return (
      <a class="button" href={href("schedules", subject)}>
        Open the schedule
      </a>
    );
  if (code !== "jobs_failing") return null;
  return (
    <div class="buttons">
      <a class="button" href={href("jobs", "", { queue: subject, state: "scheduled,failed" })}>
        Show the jobs
      </a>
      {!status.value?.work.queues[subject]?.paused && (
        <ActionButton action={toggleQueue(subject, { paused: false })} label="Pause the queue" />
      )}
    </div>
  );
}

/** Warns that the cluster accepts calls without an access token. */
export function OpenWarning() {
  const openTo = status.value?.open_to;
  return openTo ? (
    <p class="callout warning">
      <b>This cluster is open to {openTo}.</b> <code>queue close</code> makes it require access tokens.
    </p>
  ) : null;
}
