// OpenTelemetry spans for adds and jobs, by the semantic conventions for messaging.

import {
  context, createContextKey, diag, propagation, ROOT_CONTEXT, SpanKind, SpanStatusCode, trace,
  type Attributes, type Context, type Span, type SpanOptions,
} from "@opentelemetry/api";

import type { App } from "./app.js";
import type { Client } from "./client.js";
import type { RawJob } from "./jobs.js";
import { CLIENT_VERSION } from "./platform/platform.js";
import { masked } from "./secrets.js";
import { fittedList, fittedTags, tagsMaxOf, TRACE_TAGS } from "./tags.js";
import type { Tracer } from "./tracer.js";

/** The key that `suppressTracing` of `@opentelemetry/core` sets. */
const SUPPRESS = createContextKey("OpenTelemetry SDK Context Key SUPPRESS_TRACING");
/** The key of the running job's tags. */
const JOB_TAGS = createContextKey("quorate job tags");

type Tags = Record<string, unknown>;

/** The parts of the SDK's tracer provider, and of the API's proxy for it, that a flush needs. */
interface Provider {
  getDelegate?: () => Provider;
  forceFlush?: () => Promise<void>;
}

let flushesAtExit = false;

/** Traces the adds and jobs of an app, or of a client and its workers. Call it before or after the SDK's setup. */
export function instrument(target: App | Client): void {
  target.tracer = tracer;
}

const tracer: Tracer = {
  async send(jobs, send, server) {
    const queues = new Set(jobs.map((job) => (job["queue"] ?? "default") as string));
    const [only] = jobs.length === 1 ? jobs : [];
    const attributes = only ? attributesOf(only.work_id, only["work_type"] as string | undefined) : { "messaging.batch.message_count": jobs.length };
    const span = startSpan("send", queues.size === 1 ? [...queues][0] : undefined, server, { kind: SpanKind.PRODUCER, attributes });
    addTraceTags(jobs, trace.setSpan(context.active(), span));
    try {
      const response = await send();
      // A merged add has the id of the other job.
      const added = response as { work_id?: string; items?: { work_id?: string }[] } | undefined;
      const id = (added?.items?.[0] ?? added)?.work_id;
      if (only && id !== undefined) span.setAttribute("messaging.message.id", id);
      return response;
    } catch (error) {
      recordError(span, error);
      throw error;
    } finally {
      span.end();
    }
  },

  tag(job) {
    addTraceTags([job], context.active());
  },

  async process(claimed, work, isError, server): Promise<Awaited<ReturnType<typeof work>>> {
    const { job, signal } = claimed;
    const parent = propagation.extract(ROOT_CONTEXT, job.tags);
    const producer = trace.getSpanContext(parent);
    const attributes = { ...attributesOf(job.id, job.type), "messaging.quorate.job.attempt": job.attempt };
    const links = producer ? [{ context: producer }] : [];
    const span = startSpan("process", job.queue, server, { kind: SpanKind.CONSUMER, attributes, links }, parent);
    // After a time limit, the function may never return.
    signal.addEventListener("abort", () => {
      if (claimed.isSettled || !span.isRecording()) return;
      recordError(span, signal.reason);
      span.end();
    });
    try {
      const result = await context.with(trace.setSpan(parent, span).setValue(JOB_TAGS, job.tags), work);
      if (span.isRecording() && claimed.failedWith !== undefined) recordError(span, claimed.failedWith);
      return result;
    } catch (error) {
      if (span.isRecording() && isError(error)) recordError(span, error);
      throw error;
    } finally {
      if (span.isRecording()) span.end();
    }
  },

  untraced: (call) => context.with(ROOT_CONTEXT.setValue(SUPPRESS, true), call),

  async flush() {
    const provider = trace.getTracerProvider() as Provider;
    try {
      await (provider.getDelegate?.() ?? provider).forceFlush?.();
    } catch (error) {
      diag.warn("quorate: spans can't be exported", error);
    }
  },
};

function startSpan(operation: string, queue: string | undefined, server: string | undefined, options: SpanOptions, parent = context.active()): Span {
  if (!flushesAtExit) {
    flushesAtExit = true;
    process.once("beforeExit", () => {
      flushesAtExit = false;
      void tracer.flush();
    });
  }
  const url = server === undefined ? undefined : new URL(server);
  const attributes = {
    "messaging.system": "quorate",
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    ...(queue && { "messaging.destination.name": queue }),
    ...(url && { "server.address": url.hostname.replace(/[[\]]/g, ""), "server.port": Number(url.port || (url.protocol === "https:" ? 443 : 80)) }),
    ...options.attributes,
  };
  // A tracer from before the SDK's setup stays a no-op if the SDK has another copy of the API.
  return trace.getTracer("quorate", CLIENT_VERSION).startSpan(queue ? `${operation} ${queue}` : operation, { ...options, attributes }, parent);
}

function attributesOf(id: string, type = "default"): Attributes {
  return { "messaging.message.id": id, "messaging.quorate.job.type": type };
}

/** Gives jobs a trace context. The keys of other propagators would make a repeated add a different job. */
function addTraceTags(jobs: RawJob[], traced: Context): void {
  const carrier: Record<string, string> = {};
  try {
    propagation.inject(traced, carrier);
  } catch (error) {
    diag.warn("quorate: trace context can't be injected", error);
  }
  const tags = Object.fromEntries(Object.entries(carrier).filter(([key]) => TRACE_TAGS.includes(key)));
  if (Object.keys(tags).length > 0) for (const job of jobs) job["tags"] = fittedTags(withTrace((job["tags"] ?? {}) as Tags, tags), tagsMaxOf(job));
}

/** A job's tags with this trace context. The caller's own trace tags win, unless they only repeat those of the running job. */
function withTrace(given: Tags, traced: Tags): Tags {
  const inherited = context.active().getValue(JOB_TAGS) as Tags | undefined;
  const own = Object.fromEntries(Object.entries(given).filter(([key, value]) => value != null && value !== inherited?.[key]));
  const tags: Tags = { ...given, ...traced, ...own };
  // A `tracestate` belongs to its `traceparent`.
  if ("traceparent" in own) tags["tracestate"] = given["tracestate"];
  if ("baggage" in traced) tags["baggage"] = fittedList([own["baggage"], traced["baggage"]].join());
  return tags;
}

function recordError(span: Span, thrown: unknown): void {
  const error = (typeof thrown === "string" ? { message: thrown } : Object(thrown)) as Record<string, unknown>;
  const text = (value: unknown): string => (typeof value === "string" ? masked(value, undefined) : "");
  const name = text(error["name"] === "Error" ? error.constructor.name : error["name"]) || "_OTHER";
  const message = text(error["message"]);
  span.recordException({ name, message, stack: text(error["stack"]) });
  span.setAttribute("error.type", name).setStatus({ code: SpanStatusCode.ERROR, message });
}
