// Failed jobs, grouped by their error, with the buttons that retry or discard each group.
import { groupAction } from "../actions/bulk";
import { STALE, useLive } from "../api/live";
import { failedCount } from "../api/status";
import type { ErrorGroup } from "../api/types.gen";
import { href } from "../router";
import { taskOf } from "../text/call";
import { firstLine, number } from "../text/format";
import { ActionButton } from "../ui/action-button";
import { ErrorBox } from "../ui/layout";
import { Time } from "../ui/text";

type Conditions = { queue?: string; node_id?: string; error_group?: string };

const GROUPS_MAX = 30;

export function useErrorGroups(conditions: Conditions) {
  const { data, error } = useLive(
    "GET /work/errors",
    { ...conditions, limit: GROUPS_MAX, ...STALE },
    { everyMs: 4_000, changesWith: failedCount.value, isEnabled: failedCount.value > 0 },
  );
  return { groups: data?.errors ?? [], error };
}

/** Returns the conditions that select the failed jobs of a group. */
export const groupQuery = ({ id }: ErrorGroup, conditions: Conditions = {}) =>
  new URLSearchParams({ state: "failed", ...conditions, error_group: id });

/** Shows the largest groups. Those with jobs of `firstQueue` come first, whatever their size. */
export function ErrorGroups({ conditions = {}, limit, firstQueue = "" }: { conditions?: Conditions; limit: number; firstQueue?: string }) {
  const { groups, error } = useErrorGroups(conditions);
  const rank = ({ queues = {} }: ErrorGroup) => (Object.hasOwn(queues, firstQueue) ? 0 : 1);
  const shown = groups.toSorted((one, other) => rank(one) - rank(other)).slice(0, limit);
  if (!groups.length) return <ErrorBox error={error} />;
  return (
    <div>
      <ul class="errors">
        {shown.map((group) => (
          <Group key={group.id} group={group} conditions={conditions} />
        ))}
      </ul>
      {groups.length > limit && (
        <a class="link more" href={href("jobs", "", { state: "failed", ...conditions })}>
          Show all failed jobs
        </a>
      )}
    </div>
  );
}

function Group({ group, conditions }: { group: ErrorGroup; conditions: Conditions }) {
  const { count, error, label = error, work_id, first_at_ms, last_at_ms } = group;
  const query = groupQuery(group, conditions);
  const queues = conditions.queue ? [] : Object.keys(group.queues ?? {});
  const tasks = Object.entries(group.work_types ?? {})
    .sort(([, one], [, other]) => other - one)
    .flatMap(([work_type]) => taskOf({ work_type }) ?? []);
  return (
    <li>
      <a class="error-count" href={href("jobs", "", query)}>
        {number(count)}
      </a>
      <div>
        <a class="error-line" href={href("jobs", "", query)}>
          {tasks.length > 0 && (
            <b class="tasks">
              {tasks.slice(0, 2).join(", ")}
              {tasks.length > 2 && ", …"}{" "}
            </b>
          )}
          {firstLine(label) || "No error message"}
        </a>
        <p class="soft">
          {queues.slice(0, 3).map((queue) => (
            <span key={queue}>
              <a href={href("queues", queue)}>{queue}</a> ·{" "}
            </span>
          ))}
          {queues.length > 3 && `${queues.length - 3} more · `}
          since{" "}
          <b>
            <Time at={first_at_ms} as="minutes" />
          </b>{" "}
          ·{" "}
          <a class="link" href={href("jobs", work_id)}>
            last failure
          </a>{" "}
          <Time at={last_at_ms} />
        </p>
      </div>
      <div class="buttons">
        <ActionButton action={groupAction("retry", group, query)} />
        <ActionButton action={groupAction("discard", group, query)} />
      </div>
    </li>
  );
}
