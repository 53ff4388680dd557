// Failed jobs, grouped by their error, with the buttons that retry or discard each group.
import { groupAction } from "../actions/bulk";
import { STALE, useLive } from "../api/live";
import { failedCount } from "../api/status";
import type { ErrorGroup } from "../api/types.gen";
import { href } from "../router";
import { taskOf } from "../text/call";
import { firstLine, number, shorten } from "../text/format";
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

/** The largest groups. The page's headline may be about `troubledQueue`, so its largest group is always among them. */
function largest(groups: ErrorGroup[], limit: number, troubledQueue: string): ErrorGroup[] {
  const troubled = groups.findIndex(({ queues = {} }) => Object.hasOwn(queues, troubledQueue));
  return troubled < limit ? groups.slice(0, limit) : groups.filter((_, index) => index < limit - 1 || index === troubled);
}

interface Props {
  conditions?: Conditions;
  limit: number;
  troubledQueue?: string;
}

export function ErrorGroups({ conditions = {}, limit, troubledQueue = "" }: Props) {
  const { groups, error } = useErrorGroups(conditions);
  const shown = largest(groups, limit, troubledQueue);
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

/** A frame ends with its file and function, which a long path would push out of sight. */
const withoutFolders = (line: string) => (/^(File|at) /.test(line) ? line.replace(/(\/[^\s/]+){2,}(?=\/)/, "…") : line);

function Group({ group, conditions }: { group: ErrorGroup; conditions: Conditions }) {
  const { count, error, label = error, work_id, first_at_ms, last_at_ms } = group;
  const query = groupQuery(group, conditions);
  // Groups with the same first line differ in their cause or their innermost frame.
  const details = label.split("\n").slice(1).map(withoutFolders).join(" · ");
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
        {details && <p class="remark">{shorten(details, 160)}</p>}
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
