// A workflow that the server has stopped, because its code no longer takes the path of its earlier runs.
import type { SavedSummary } from "../api/types.gen";
import { capitalize } from "../text/format";
import { Message, Time } from "../ui/text";

export function Stopped({ stopped: { since_ms, reason } }: { stopped: NonNullable<SavedSummary["stopped"]> }) {
  return (
    <section class="callout warning stopped" aria-label="Stopped">
      <h2>
        Stopped since <Time at={since_ms} as="minutes" />
      </h2>
      <p>
        <Message text={`${capitalize(reason)}.`} />
      </p>
    </section>
  );
}
