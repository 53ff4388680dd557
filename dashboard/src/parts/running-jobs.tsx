// Jobs that workers hold, with their progress.
import { now } from "../api/clock";
import { fractionOf, HELD } from "../api/jobs";
import { STALE, useLive } from "../api/live";
import type { Job } from "../api/types.gen";
import { elapsed, percent } from "../text/format";
import { Bar } from "../ui/layout";
import { JobName } from "./job-name";

export function useRunningJobs(conditions: { queue?: string; node_id?: string }, limit: number): Job[] {
  const parameters = { ...conditions, state: HELD, limit, preview: true, ...STALE };
  return useLive("GET /work/list", parameters, { everyMs: 4_000, changesWith: "time" }).data?.items ?? [];
}

/** `beside` is the field that stands next to each job's name. */
export function RunningJobs({ jobs, beside }: { jobs: Job[]; beside: "queue" | "node_id" }) {
  return (
    <ul class="list running">
      {jobs.map((job) => {
        const claimedAt = job.attempts.at(-1)?.claimed_at_ms;
        const fraction = fractionOf(job.progress);
        return (
          <li key={job.work_id}>
            <JobName job={job} link="" />
            {fraction !== undefined && (
              <>
                <Bar fraction={fraction} />
                <span class="n soft">{percent(fraction)}</span>
              </>
            )}
            <span class="soft wide beside">{job[beside]}</span>
            <span class="n" title="Running for">
              {claimedAt === undefined ? "–" : elapsed(now() - claimedAt)}
            </span>
          </li>
        );
      })}
    </ul>
  );
}
