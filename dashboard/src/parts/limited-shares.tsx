// The shares of a queue that can't start a job now.
import { useState } from "preact/hooks";
import { resumeShare } from "../actions/queue";
import { STALE, useLive } from "../api/live";
import { href } from "../router";
import { capitalize, duration, number } from "../text/format";
import { ActionButton } from "../ui/action-button";
import { Panel } from "../ui/layout";
import { LongKey } from "../ui/text";

const PAGE_SIZE = 10;

export function LimitedShares({ queue }: { queue: string }) {
  const [after, setAfter] = useState<string>();
  const parameters = { name: queue, limit: PAGE_SIZE, after, ...STALE };
  const { data } = useLive("GET /queues/{name}/shares", parameters, { everyMs: 4_000, changesWith: "time" });
  if (!data?.shares.length && !data?.next && !after) return null;
  const pages = (
    <div class="buttons">
      {after && (
        <button type="button" class="button" onClick={() => setAfter(undefined)}>
          First page
        </button>
      )}
      {data?.next && (
        <button type="button" class="button" onClick={() => setAfter(data.next ?? undefined)}>
          Next page
        </button>
      )}
    </div>
  );
  return (
    <Panel title="Paused and limited shares" side={pages}>
      <ul class="list pairs shares">
        {data?.shares.map(({ share, paused_for_ms, rate_resets_in_ms, max_leased }) => {
          const reasons = [
            paused_for_ms !== undefined && `paused for another ${duration(paused_for_ms)}`,
            rate_resets_in_ms !== undefined && `rate limit resets in ${duration(rate_resets_in_ms)}`,
            max_leased !== undefined && `at its concurrency limit of ${number(max_leased)}`,
          ];
          return (
            <li key={share}>
              <div>
                <a class="link" href={href("jobs", "", { queue, share })}>
                  <LongKey text={share} />
                </a>
                <p class="soft">{capitalize(reasons.filter(Boolean).join(", "))}</p>
              </div>
              {(paused_for_ms ?? rate_resets_in_ms) !== undefined && <ActionButton action={resumeShare(queue, share)} />}
            </li>
          );
        })}
      </ul>
    </Panel>
  );
}
