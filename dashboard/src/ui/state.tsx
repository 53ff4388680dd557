// Each job state has a shape and a colour, so that colour is never the only difference.
import type { ComponentChildren } from "preact";
import type { JobState } from "../api/types.gen";

const SHAPES: Record<JobState, { tone: string; inner: ComponentChildren; isFilled?: boolean }> = {
  scheduled: { tone: "quiet", inner: <path d="M8 5v3.2l2 1.2" /> },
  blocked: { tone: "quiet", inner: <path d="M5.5 8h5" /> },
  pending: { tone: "quiet", inner: null },
  claimed: { tone: "busy", inner: <path class="fill" d="M8 8V4.2A3.8 3.8 0 0 1 11.8 8z" /> },
  running: { tone: "busy", inner: <path class="fill" d="M8 4.2a3.8 3.8 0 0 1 0 7.6z" /> },
  completed: { tone: "good", isFilled: true, inner: <path d="M5.2 8.3 7.2 10.3 10.9 6" /> },
  failed: { tone: "bad", isFilled: true, inner: <path d="M5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4" /> },
  cancelled: { tone: "quiet", inner: <path d="M3.8 12.2l8.4-8.4" /> },
  expired: { tone: "quiet", inner: <path d="M8 5v3.5M8 10.6v.01" /> },
};

export function StateIcon({ state }: { state: JobState }) {
  const { tone, inner, isFilled } = SHAPES[state];
  return (
    <svg class={`state ${tone} ${isFilled ? "full" : ""}`} viewBox="0 0 16 16" role="img" aria-label={state}>
      <circle cx="8" cy="8" r="6" />
      {inner}
    </svg>
  );
}

export const StateLabel = ({ state }: { state: JobState }) => (
  <span class="state-label">
    <StateIcon state={state} />
    <span aria-hidden="true">{state}</span>
  </span>
);
