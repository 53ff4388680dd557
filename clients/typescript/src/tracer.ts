// The calls that a client makes for tracing. `otel.ts` implements them, so that only its users need OpenTelemetry.

import type { Job, RawJob } from "./jobs.js";

/** Makes the spans of a client and its workers. */
export interface Tracer {
  /** Adds trace context to the tags of these jobs, and calls `send` in a span. */
  send: <Result>(jobs: RawJob[], send: () => Promise<Result>) => Promise<Result>;
  /** Calls a job's function in a span. `isError` tells an error from a planned retry. */
  process: <Result>(
    claimed: { job: Job; signal: AbortSignal; isSettled: boolean; failedWith: string | undefined },
    work: () => Result, isError: (thrown: unknown) => boolean,
  ) => Promise<Awaited<Result>>;
  /** Makes HTTP requests without spans. */
  untraced: <Result>(call: () => Result) => Result;
  /** Exports the spans that have ended. Never rejects. */
  flush: () => Promise<void>;
}

/** Sends jobs, in a span if there is a tracer. */
export function tracedSend<Result>(tracer: Tracer | undefined, jobs: RawJob[], send: () => Promise<Result>): Promise<Result> {
  return tracer === undefined ? send() : tracer.send(jobs, send);
}
