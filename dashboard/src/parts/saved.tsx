// What a job has saved: its steps, waits and last checkpoint.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { pretty } from "../api/json";
import type { SavedSummary, WaitSummary } from "../api/types.gen";
import { bytes, number } from "../text/format";
import { Panel } from "../ui/layout";
import { CopyButton, LongKey, Time } from "../ui/text";
import { Value } from "../ui/value";

/** A job may have 1,000 steps. A list starts with this many of the newest. */
const ROWS_AT_FIRST = 10;

export function Saved({ saved }: { saved: SavedSummary }) {
  const { steps, waits, checkpoint, checkpoint_at_ms, waiting_for } = saved;
  return (
    <>
      <Entries
        title="Steps"
        entries={steps}
        detail={(step) => (
          <>
            {bytes(step.bytes)}, <Time at={step.saved_at_ms} />
          </>
        )}
      />
      <Entries title="Waits and signals" entries={waits} detail={(wait) => statusOf(wait, wait.name === waiting_for)} />
      {saved.number > 0 && (
        <Panel
          title="Last checkpoint"
          note={
            <>
              No. {number(saved.number)}, <Time at={checkpoint_at_ms ?? undefined} />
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

function statusOf({ status, sleep }: WaitSummary, isCurrent: boolean): string {
  if (status === "signalled") return sleep ? "woken early" : "signal received";
  if (status === "timed_out") return sleep ? "slept" : "timed out";
  if (!isCurrent) return "interrupted";
  return sleep ? "sleeping" : "waiting";
}

interface EntriesProps<Entry> {
  title: string;
  entries: Entry[];
  detail: (entry: Entry) => ComponentChildren;
}

function Entries<Entry extends { name: string }>({ title, entries, detail }: EntriesProps<Entry>) {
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
        {entries.slice(showsAll ? 0 : -ROWS_AT_FIRST).map((entry) => (
          <li key={entry.name}>
            <LongKey text={entry.name} />
            <span class="soft">{detail(entry)}</span>
          </li>
        ))}
      </ul>
    </Panel>
  );
}
