// Says that a queue is paused, and until when.
import { isPaused, pauseEndOf, type Pause } from "../actions/queue";
import { Time } from "../ui/text";

export function PauseBadge({ queue }: { queue: Pause }) {
  if (!isPaused(queue)) return null;
  const end = pauseEndOf(queue);
  if (!end) return <span class="badge">paused</span>;
  return (
    <span class="badge">
      paused until <Time at={end} as="seconds" />
    </span>
  );
}
