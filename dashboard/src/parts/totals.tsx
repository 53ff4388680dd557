// The number of jobs in each state, as links to those jobs.
import { HELD, sumOf, type Counts } from "../api/jobs";
import type { JobState } from "../api/types.gen";
import { href } from "../router";
import { number } from "../text/format";

export const STATE_GROUPS: { title: string; states: JobState[]; isRare?: boolean }[] = [
  { title: "Pending", states: ["pending"] },
  { title: "Running", states: HELD },
  { title: "Scheduled", states: ["scheduled"] },
  { title: "Blocked", states: ["blocked"] },
  { title: "Failed", states: ["failed"] },
  { title: "Completed", states: ["completed"] },
  { title: "Cancelled", states: ["cancelled"], isRare: true },
  { title: "Expired", states: ["expired"], isRare: true },
];

export function Totals({ counts, queue }: { counts: Counts; queue?: string }) {
  return (
    <ul class="totals">
      {STATE_GROUPS.map(({ title, states, isRare }) => {
        const count = sumOf(counts, states);
        if (isRare && !count) return null;
        return (
          <li key={title}>
            <a href={href("jobs", "", { queue, state: states.join() })}>
              {title} <b class={!count ? "faint" : title === "Failed" ? "bad" : ""}>{number(count)}</b>
            </a>
          </li>
        );
      })}
    </ul>
  );
}
