// The history of added, completed and failed jobs.
import { useRef } from "preact/hooks";
import { now } from "../api/clock";
import { useLive } from "../api/live";
import type { RatesResponse } from "../api/types.gen";
import { chosen, setParameter } from "../router";
import { duration, number } from "../text/format";
import { Chart, type Marker, type Series } from "../ui/chart";
import { ErrorBox, Fact, Panel, Switch, UnknownChoice } from "../ui/layout";

const SPANS = {
  "5m": { label: "5 min", steps: 60, step_ms: 5_000 },
  "1h": { label: "1 hour", steps: 60, step_ms: 60_000 },
  "6h": { label: "6 hours", steps: 72, step_ms: 300_000 },
  "24h": { label: "24 hours", steps: 96, step_ms: 900_000 },
};
/** A history shorter than this would be a few bars in an hour, so it is shown in the shortest span. */
const SHORT_HISTORY_MS = 600_000;

export type History = ReturnType<typeof useHistory>;

/** Loads the history of all jobs and of the named queues, for the span in the URL. */
export function useHistory(queues: string[]) {
  // The last answer stays on the page while another span or other queues load.
  const last = useRef<RatesResponse | undefined>(undefined);
  const isShort = !last.current || now() - last.current.since_ms < SHORT_HISTORY_MS;
  const span = chosen("span", SPANS) ?? (isShort ? "5m" : "1h");
  const { steps, step_ms, label } = SPANS[span];
  const { data, error } = useLive(
    "GET /rates",
    { steps, step_ms, queue: queues.toSorted() },
    { everyMs: span === "5m" ? 2_000 : 10_000, changesWith: "time" },
  );
  last.current = data ?? last.current;
  return { span, label, error, rates: last.current };
}

export function seriesOf({ rates }: History, queue?: string) {
  const counts = queue === undefined ? rates?.total : rates?.queues[queue];
  return rates && counts && ({ ...rates, ...counts } satisfies Series);
}

export function Throughput({ history, queue, markers }: { history: History; queue?: string; markers?: Marker[] }) {
  const series = seriesOf(history, queue);
  const percentiles = (times?: { p50: number; p95: number } | null) =>
    times && (
      <>
        {duration(times.p50)} <span class="soft">median,</span> {duration(times.p95)} <span class="soft">p95</span>
      </>
    );
  // The last step is still being counted.
  const perSecond = (counts: number[]) => {
    const rate = ((counts.at(-2) ?? 0) * 1_000) / (series?.step_ms ?? 1);
    return number(Number(rate.toFixed(rate < 10 ? 1 : 0)));
  };
  return (
    <Panel
      title="Throughput"
      side={<Switch label="Time span" options={SPANS} value={history.span} onChange={(span) => setParameter("span", span)} />}
    >
      <UnknownChoice parameter="span" options={SPANS} />
      {series ? <Chart series={series} markers={markers} /> : <ErrorBox error={history.error} />}
      {series && (
        <dl class="facts inline">
          <Fact name="Per second, lately">
            {perSecond(series.added)} <span class="soft">added,</span> {perSecond(series.completed)} <span class="soft">completed</span>
          </Fact>
          <Fact name="Wait time">{percentiles(series.wait_ms)}</Fact>
          <Fact name="Run time">{percentiles(series.run_ms)}</Fact>
        </dl>
      )}
    </Panel>
  );
}
