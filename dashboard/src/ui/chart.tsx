// Bars over time: completed jobs go up and failed jobs go down, each on its own scale.
import { useSignal } from "@preact/signals";
import { day, number, time, timeOfDay } from "../text/format";

export interface Series {
  from_ms: number;
  step_ms: number;
  /** When counting began. */
  since_ms: number;
  /** Times for which the server has no counts. */
  gaps: { from_ms: number; to_ms: number }[];
  added?: number[];
  completed: number[];
  failed: number[];
}

export interface Marker {
  at: number;
  title: string;
}

const HEIGHT_UP = 100;
const HEIGHT_DOWN = 30;
/** The smallest scale, so that a single job doesn't look like a peak. */
const SCALE_MIN = 4;
const DAY_MS = 86_400_000;

const sum = (values: number[]) => values.reduce((total, value) => total + value, 0);

function coverageOf({ from_ms, step_ms, since_ms, gaps }: Series, step: number): "full" | "partial" | "none" {
  const start = from_ms + step * step_ms;
  const missingMs = sum(
    [{ from_ms: 0, to_ms: since_ms }, ...gaps].map((gap) =>
      Math.max(0, Math.min(gap.to_ms, start + step_ms) - Math.max(gap.from_ms, start)),
    ),
  );
  return missingMs >= step_ms ? "none" : missingMs > 0 ? "partial" : "full";
}

function labelOf(at: number, stepMs: number): string {
  if (stepMs >= DAY_MS) return `${day(at, "UTC")} UTC`;
  return stepMs < 60_000 ? timeOfDay(at, "seconds") : time(at);
}

export function Chart({ series, markers = [] }: { series: Series; markers?: Marker[] }) {
  const hovered = useSignal<number | undefined>(undefined);
  const { from_ms, step_ms, since_ms, gaps, added, completed, failed } = series;
  const steps = completed.length;
  const [mostCompleted, mostAdded] = [Math.max(...completed), Math.max(0, ...(added ?? []))];
  // One large batch of added jobs would flatten all bars, so its peak is cut off.
  const scaleUp = Math.max(SCALE_MIN, mostCompleted, mostCompleted ? Math.min(mostAdded, 2 * mostCompleted) : mostAdded);
  const scaleDown = Math.max(SCALE_MIN, ...failed);
  const heightUp = (count: number) => count && Math.max(1, (count / scaleUp) * (HEIGHT_UP - 2));
  const heightDown = (count: number) => count && Math.max(2, (count / scaleDown) * (HEIGHT_DOWN - 2));
  const position = (at: number) => Math.max(0, Math.min(100, (100 * (at - from_ms)) / (steps * step_ms)));
  const stretch = (from: number, to: number) => ({ left: `${position(from)}%`, width: `${position(to) - position(from)}%` });
  const shownMarkers = markers.filter(({ at }) => at > from_ms);
  const hover = ({ clientX, currentTarget }: { clientX: number; currentTarget: HTMLElement }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    hovered.value = Math.max(0, Math.min(steps - 1, Math.floor(((clientX - left) / width) * steps)));
  };
  const hasData = (step: number) => step >= 0 && coverageOf(series, step) !== "none";
  // The line breaks at gaps. It leaves out the last step, which is still being counted and would look like a drop.
  const addedPath = added
    ?.slice(0, -1)
    .map((count, step) => (hasData(step) ? `${hasData(step - 1) ? "L" : "M"}${step + 0.5} ${HEIGHT_UP - heightUp(count)}` : ""))
    .join("");
  return (
    <figure class="chart">
      <Legend series={series} step={hovered.value} hasMarkers={shownMarkers.length > 0} />
      <div class="plot" onPointerMove={hover} onPointerLeave={() => (hovered.value = undefined)}>
        {position(since_ms) > 0 && (
          <span class="before" style={stretch(from_ms, since_ms)}>
            {position(since_ms) > 35 && `Counting began at ${time(since_ms)}`}
          </span>
        )}
        {gaps.map((gap) => (
          <span
            key={gap.from_ms}
            class="gap"
            style={stretch(gap.from_ms, gap.to_ms)}
            title={`No data from ${time(gap.from_ms, "seconds")} to ${time(gap.to_ms, "seconds")}`}
          />
        ))}
        <svg viewBox={`0 0 ${steps} ${HEIGHT_UP + HEIGHT_DOWN}`} preserveAspectRatio="none" aria-hidden="true">
          {completed.map((count, step) => (
            <g key={step} class={step === hovered.value ? "hovered" : undefined}>
              <rect class="completed" x={step + 0.12} width={0.76} y={HEIGHT_UP - heightUp(count)} height={heightUp(count)} />
              <rect class="failed" x={step + 0.12} width={0.76} y={HEIGHT_UP + 2} height={heightDown(failed[step] ?? 0)} />
            </g>
          ))}
          <path class="added" d={addedPath} />
        </svg>
        <span class="scale" aria-hidden="true">
          {number(scaleUp)}
        </span>
        {failed.some(Boolean) && (
          <span class="scale down" aria-hidden="true">
            {number(scaleDown)}
          </span>
        )}
        {shownMarkers.map(({ at, title }) => (
          <span key={at} class="marker" style={{ left: `${position(at)}%` }} title={title} />
        ))}
      </div>
      <div class="axis" aria-hidden="true">
        {[0, 1, 2, 3].map((quarter) => (
          <span key={quarter}>{labelOf(from_ms + Math.round((quarter * steps) / 4) * step_ms, step_ms)}</span>
        ))}
        <span>now</span>
      </div>
    </figure>
  );
}

/** Shows the totals, or the counts of the step under the pointer. */
function Legend({ series, step, hasMarkers }: { series: Series; step: number | undefined; hasMarkers: boolean }) {
  const { from_ms, step_ms, gaps } = series;
  const coverage = step === undefined ? "full" : coverageOf(series, step);
  const note = { full: "", partial: ", incomplete data", none: ", no data" }[coverage];
  return (
    <figcaption>
      {(["added", "completed", "failed"] as const).map((name) => {
        const counts = series[name];
        return (
          counts && (
            <span key={name}>
              <i class={`key ${name}`} />
              <b>{coverage === "none" ? "–" : number(step === undefined ? sum(counts) : (counts[step] ?? 0))}</b> {name}
            </span>
          )
        );
      })}
      {hasMarkers && (
        <span class="soft">
          <i class="key leader" />
          new leader
        </span>
      )}
      {gaps.length > 0 && (
        <span class="soft">
          <i class="key gap" />
          no data
        </span>
      )}
      <span class="soft step">{step === undefined ? `per ${stepName(step_ms)}` : labelOf(from_ms + step * step_ms, step_ms) + note}</span>
    </figcaption>
  );
}

function stepName(ms: number): string {
  const names: Record<number, string> = { 60_000: "minute", 3_600_000: "hour", [DAY_MS]: "day (UTC)" };
  return names[ms] ?? (ms < 60_000 ? `${ms / 1_000} seconds` : `${ms / 60_000} minutes`);
}

/** A chart that fits into a table row. */
export function Sparkline({ series }: { series: Series }) {
  const { completed, failed } = series;
  const scale = Math.max(SCALE_MIN, ...completed.map((count, step) => count + (failed[step] ?? 0))) / 19;
  return (
    <svg
      class="sparkline"
      viewBox={`0 0 ${completed.length} 20`}
      preserveAspectRatio="none"
      role="img"
      aria-label={`${number(sum(completed))} completed, ${number(sum(failed))} failed`}
    >
      {completed.map((count, step) => {
        if (coverageOf(series, step) === "none") return null;
        const height = Math.max(0.5, count / scale);
        const failedHeight = failed[step] ? Math.max(2, failed[step] / scale) : 0;
        return (
          <g key={step}>
            <rect class="completed" x={step + 0.1} width={0.8} y={20 - height} height={height} />
            {failedHeight > 0 && <rect class="failed" x={step + 0.1} width={0.8} y={20 - height - failedHeight} height={failedHeight} />}
          </g>
        );
      })}
    </svg>
  );
}
