// Jobs, failures and run time by queue, type or share.
import { send } from "../api/client";
import { now } from "../api/clock";
import { STALE, useLive } from "../api/live";
import type { UsageResponse } from "../api/types.gen";
import { chosen, href, route, setParameter, withParameter } from "../router";
import { duration, number, percent, shortKey } from "../text/format";
import { Chart } from "../ui/chart";
import { download } from "../ui/download";
import { Bar, Empty, ErrorBox, Header, Panel, Switch, UnknownChoice } from "../ui/layout";

const GROUPINGS = { queue: { label: "Queue" }, type: { label: "Type" }, share: { label: "Share" } };
const SPANS = {
  "48h": { label: "48 hours" },
  "30d": { label: "30 days" },
  "90d": { label: "90 days" },
  "400d": { label: "400 days" },
  month: { label: "This month" },
  "last-month": { label: "Last month" },
};

/** The periods of a span, as parameters of `GET /usage`. Days and months are those of UTC. */
function periodsOf(span: keyof typeof SPANS): { step: "hour" | "day"; steps: number; until_ms?: number } {
  const today = new Date(now());
  if (span === "48h") return { step: "hour", steps: 48 };
  if (span === "month") return { step: "day", steps: today.getUTCDate() };
  if (span !== "last-month") return { step: "day", steps: parseInt(span) };

  const lastDay = new Date(Date.UTC(today.getUTCFullYear(), today.getUTCMonth(), 0));
  return { step: "day", steps: lastDay.getUTCDate(), until_ms: lastDay.getTime() };
}

/** `usage-by-share-2026-12-01-to-2026-12-31.csv` */
function fileNameOf({ by, from_ms, step_ms, periods }: UsageResponse): string {
  const [first, last] = [from_ms, from_ms + periods.length * step_ms - 1].map((at) => new Date(at).toJSON().slice(0, 10));
  return `usage-by-${by}-${first}-to-${last}.csv`;
}

/** Long run times stay in hours, the unit of a bill. */
const runTime = (ms: number) => (ms < 3_600_000 ? duration(ms) : `${number(Math.round(ms / 360_000) / 10)} h`);

export function UsagePage() {
  const by = chosen("by", GROUPINGS) ?? "queue";
  const span = chosen("span", SPANS) ?? "48h";
  const name = route.value.query.get("name") ?? undefined;
  const parameters = { by, ...periodsOf(span) };
  const { data, error } = useLive("GET /usage", { ...parameters, name, ...STALE }, { everyMs: 10_000 });
  const groupBy = (next: string) => {
    setParameter("name");
    setParameter("by", next);
  };
  return (
    <>
      <Header title="Usage">
        <Switch label="Group by" options={GROUPINGS} value={by} onChange={groupBy} />
        <Switch label="Time span" options={SPANS} value={span} onChange={(next) => setParameter("span", next)} />
        <button
          type="button"
          class="button"
          disabled={!data}
          onClick={() => data && download(fileNameOf(data), send("GET /usage", { ...parameters, format: "csv" }))}
        >
          Download CSV
        </button>
      </Header>
      <UnknownChoice parameter="by" options={GROUPINGS} />
      <UnknownChoice parameter="span" options={SPANS} />
      <ErrorBox error={error} />
      {data && (
        <>
          <Panel
            title={name === undefined ? "All finished jobs" : `Finished jobs of ${shortKey(name) || "no share"}`}
            side={
              name !== undefined && (
                <button type="button" class="link" onClick={() => setParameter("name")}>
                  Show all
                </button>
              )
            }
          >
            <Chart
              series={{
                ...data,
                completed: data.periods.map(({ jobs, failed }) => jobs - failed),
                failed: data.periods.map(({ failed }) => failed),
              }}
            />
          </Panel>
          {data.rows.length ? (
            <UsageTable usage={data} title={GROUPINGS[by].label} selected={name} />
          ) : (
            <Empty title="No job has ended in this time." />
          )}
        </>
      )}
    </>
  );
}

function UsageTable({ usage: { rows, other }, title, selected }: { usage: UsageResponse; title: string; selected: string | undefined }) {
  const totalRunMs = rows.reduce((sum, { run_ms }) => sum + run_ms, other.run_ms) || 1;
  const cells = ({ jobs, failed, run_ms }: typeof other) => (
    <>
      <td class="n">{number(jobs)}</td>
      <td class={`n ${failed ? "bad" : "faint"}`}>{number(failed)}</td>
      <td class="n wide">{jobs ? duration(run_ms / jobs) : "–"}</td>
      <td class="n">{runTime(run_ms)}</td>
      <td class="n wide share">
        <Bar fraction={run_ms / totalRunMs} /> <span class="soft">{percent(run_ms / totalRunMs)}</span>
      </td>
    </>
  );
  return (
    <table class="rows">
      <thead>
        <tr>
          <th>{title}</th>
          <th class="n">Jobs</th>
          <th class="n">Failed</th>
          <th class="n wide">Per job</th>
          <th class="n">Run time</th>
          <th class="n wide">Of all run time</th>
        </tr>
      </thead>
      <tbody>
        {rows.map((row) => (
          <tr key={row.name} class={row.name === selected ? "selected" : undefined}>
            <th scope="row">
              <a class="row-link" href={href("usage", "", withParameter(route.value.query, "name", row.name))}>
                {shortKey(row.name) || <span class="soft">No share</span>}
              </a>
            </th>
            {cells(row)}
          </tr>
        ))}
        {other.jobs > 0 && (
          <tr>
            <th scope="row" class="soft">
              All others
            </th>
            {cells(other)}
          </tr>
        )}
      </tbody>
    </table>
  );
}
