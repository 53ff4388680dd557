// All schedules, and one schedule: when they run, and how their last jobs ended.
import { deleteSchedule, editSchedule, MISSED, OVERLAP, runSchedule, toggleSchedule } from "../actions/schedule";
import { now } from "../api/clock";
import { STALE, useLive } from "../api/live";
import type { Schedule } from "../api/types.gen";
import { href } from "../router";
import { describeCron } from "../text/cron";
import { exactDuration, number, timeInZone } from "../text/format";
import { ActionButton } from "../ui/action-button";
import { Empty, ErrorBox, Fact, Header, Panel } from "../ui/layout";
import { StateLabel } from "../ui/state";
import { Command, Time } from "../ui/text";
import { Value } from "../ui/value";

const SCHEDULES_MAX = 200;
/** One more than an hourly schedule has in a day. */
const TIMES = 25;
const DAY_MS = 86_400_000;
const POLLING = { everyMs: 4_000 };

const describe = ({ cron, time_zone, every_ms = 0 }: Schedule) =>
  cron
    ? `${describeCron(cron) ?? cron} (${time_zone ?? "UTC"})`
    : `Every ${exactDuration(every_ms).replace(/m$/, "min").replace(/\D+/, " $&")}`;

export function SchedulesPage() {
  const { data, error } = useLive("GET /schedules", { limit: SCHEDULES_MAX, times: TIMES, ...STALE }, POLLING);
  return (
    <>
      <Header title="Schedules">
        <ActionButton action={editSchedule()} />
      </Header>
      <ErrorBox error={error} />
      {data?.schedules.length === 0 && (
        <Empty title="No schedules yet.">
          <Command text="queue schedule set nightly reports --cron '0 3 * * *'" />
        </Empty>
      )}
      {data && data.schedules.length > 0 && (
        <table class="rows">
          <thead>
            <tr>
              <th>Schedule</th>
              <th class="wide">Next 24 hours</th>
              <th>Next run</th>
              <th>Last job</th>
              <th class="wide">
                <span class="hidden">Actions</span>
              </th>
            </tr>
          </thead>
          <tbody>
            {data.schedules.map((schedule) => (
              <ScheduleRow key={schedule.schedule} schedule={schedule} />
            ))}
          </tbody>
        </table>
      )}
      {data?.next && (
        <p class="soft">
          These are the first {SCHEDULES_MAX} by name. <code>queue schedule list</code> lists all.
        </p>
      )}
    </>
  );
}

function ScheduleRow({ schedule }: { schedule: Schedule }) {
  const { schedule: name, paused, times_ms, last } = schedule;
  return (
    <tr>
      <th scope="row">
        <a class="row-link" href={href("schedules", name)}>
          {name}
        </a>
        <p class="remark">{describe(schedule)}</p>
      </th>
      <td class="wide">{!paused && <NextDay times={times_ms} />}</td>
      <td class="nowrap">
        {paused ? (
          <span class="badge">paused</span>
        ) : (
          <>
            <Time at={times_ms[0]} />
            <p class="remark">
              <Time at={times_ms[0]} as="minutes" />
            </p>
          </>
        )}
      </td>
      <td class="nowrap">
        {last ? (
          <a href={href("jobs", last.work_id)}>
            <StateLabel state={last.state} />
            {last.ended_at_ms && (
              <p class="remark">
                <Time at={last.ended_at_ms} />
              </p>
            )}
          </a>
        ) : (
          <span class="faint">–</span>
        )}
      </td>
      <td class="wide">
        <div class="buttons">
          <ActionButton action={runSchedule(name)} />
          <ActionButton action={toggleSchedule(name, schedule)} />
        </div>
      </td>
    </tr>
  );
}

/** Draws a stroke for each run in the next 24 hours. A band stands for the runs after those that the server listed. */
function NextDay({ times }: { times: number[] }) {
  const positions = times.map((at) => (238 * Math.max(0, at - now())) / DAY_MS).filter((x) => x <= 238);
  const bandStart = positions[TIMES - 1];
  return (
    <svg
      class="day"
      viewBox="0 0 240 16"
      preserveAspectRatio="none"
      role="img"
      aria-label={`${positions.length}${bandStart === undefined ? "" : " or more"} runs`}
    >
      {positions.map((x, index) => (
        <rect key={index} x={x} y="2" width="2" height="12" />
      ))}
      {bandStart !== undefined && <rect class="more-runs" x={bandStart} y="6" width="240" height="4" />}
    </svg>
  );
}

/** A run's time in the schedule's zone, unless the browser's zone has the same. */
function OwnTime({ at, precision, zone }: { at: number; precision: "minutes" | "seconds"; zone: string }) {
  const text = timeInZone(at, precision, zone);
  return text && text !== timeInZone(at, precision) ? <p class="remark">{text}</p> : null;
}

export function SchedulePage({ name }: { name: string }) {
  const { data, error } = useLive("GET /schedules/{name}", { name, times: 8, ...STALE }, POLLING);
  const jobs = useLive(
    "GET /work/list",
    { tag: [`schedule:${name}`], limit: 8, order: "newest", brief: true, ...STALE },
    { everyMs: 10_000 },
  ).data?.items;
  if (!data)
    return (
      <>
        <Header title={name} parent="schedules" />
        <ErrorBox error={error} />
      </>
    );
  const schedule = { ...data.schedule, recordVersion: data.recordVersion };
  const { paused, cron, time_zone = "UTC", times_ms } = schedule;
  const precision = times_ms.some((at) => at % 60_000) ? "seconds" : "minutes";
  return (
    <>
      <Header
        subtitle={describe(schedule)}
        title={
          <>
            {name} {paused && <span class="badge">paused</span>}
          </>
        }
        parent="schedules"
      >
        <ActionButton action={runSchedule(name)} />
        <ActionButton action={toggleSchedule(name, schedule)} />
        <ActionButton action={editSchedule(schedule)} />
        <ActionButton action={deleteSchedule(schedule)} />
      </Header>
      <dl class="facts columns">
        <Fact name="Cron">{cron && <code>{cron}</code>}</Fact>
        <Fact name="Jobs added">{number(schedule.added)}</Fact>
        <Fact name="Runs skipped">{number(schedule.skipped)}</Fact>
        <Fact name="Missed runs">{MISSED[schedule.missed]}</Fact>
        <Fact name="On overlap">{OVERLAP[schedule.overlap]}</Fact>
      </dl>
      <div class="two">
        <Panel title="Next runs">
          {paused ? (
            <Empty title="None while the schedule is paused." />
          ) : (
            <ol class="list pairs">
              {times_ms.map((at) => (
                <li key={at}>
                  <span>
                    {timeInZone(at, precision)}
                    {cron && <OwnTime at={at} precision={precision} zone={time_zone} />}
                  </span>
                  <span class="soft">
                    <Time at={at} />
                  </span>
                </li>
              ))}
            </ol>
          )}
        </Panel>
        <Panel title="Recent jobs">
          {jobs?.length === 0 && <Empty title="None in the last hour." />}
          <ul class="list pairs">
            {jobs?.map(({ work_id, state }) => (
              <li key={work_id}>
                <a href={href("jobs", work_id)}>{work_id}</a>
                <StateLabel state={state} />
              </li>
            ))}
          </ul>
        </Panel>
      </div>
      <Panel title="Job template">
        <Value value={schedule.job} />
      </Panel>
    </>
  );
}
