// Says which job this is: its task and arguments, or its id if it has no task.
import { useMemo } from "preact/hooks";
import { isBatch } from "../api/jobs";
import type { Job } from "../api/types.gen";
import { href } from "../router";
import { argumentsOf, taskOf } from "../text/call";

/** With `link`, the name is a link of that class. */
export function JobName({ job, link }: { job: Job; link?: string }) {
  const preview = useMemo(() => (job.tombstone ? "" : isBatch(job) ? "batch" : argumentsOf(job)), [job]);
  const task = isBatch(job) ? undefined : taskOf(job);
  // Narrow lists drop the module of a path such as `shop.tasks.send`, but keep all of `mail.send`.
  const [, module, name] = /^(.+\..+\.)?(.+)$/.exec(task ?? "") ?? [];
  const title = task ? (
    <>
      <span class="module">{module}</span>
      {name}
    </>
  ) : (
    job.work_id
  );
  return (
    <span class="job-name">
      {link === undefined ? (
        title
      ) : (
        <a class={link} href={href("jobs", job.work_id)}>
          {title}
        </a>
      )}
      <bdi class="arguments" dir="ltr">
        {task ? `(${preview})` : ` ${preview}`}
      </bdi>
    </span>
  );
}
