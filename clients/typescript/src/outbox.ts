// Inserts jobs into the table `quorate_outbox`, on the caller's database connection.

import { newId } from "./ids.js";
import { asSent, type NewJob, type RawJob } from "./jobs.js";
import { tracedSend, type Tracer } from "./tracer.js";
import { msOf, validate } from "./validation.js";

/** A `Client` of node-postgres, such as the result of `pool.connect()`. */
export interface DatabaseClient {
  query(text: string, values: string[]): Promise<unknown>;
  /** Only a `Pool` has this. It would run the insert on another connection, outside the transaction. */
  totalCount?: never;
}

/** Inserts a job, and returns its id. */
export async function insertJob(database: DatabaseClient, { payload, ...options }: NewJob, tracer: Tracer | undefined): Promise<string> {
  const given = Object(database) as Record<string, unknown>;
  if ("totalCount" in given) throw new TypeError("a Pool has no transaction: pass the client from `pool.connect()` that ran BEGIN");
  if (typeof given["query"] !== "function") {
    throw new TypeError("the first argument must be a client of node-postgres. With another library, insert `task.outboxJson(…)` yourself");
  }
  const body: RawJob = { ...asSent(payload, options), work_id: options.id ?? newId() };
  const sql = "INSERT INTO quorate_outbox (id, job) VALUES ($1, $2::text::json)";
  await tracedSend({ tracer }, [body], () => database.query(sql, [body.work_id, validatedJson(body)]));
  return body.work_id;
}

/** A job as the column `job` holds it. */
export function jobJson({ payload, ...options }: NewJob, tracer: Tracer | undefined): string {
  const body = asSent(payload, options) as RawJob;
  tracer?.tag?.(body);
  return validatedJson(body);
}

function validatedJson(body: RawJob): string {
  validate(JSON.parse(JSON.stringify(body)) as RawJob, (id) => id !== body.work_id);
  const backoff = body["backoff"];
  return JSON.stringify({ ...withNumbers(body), backoff: backoff && withNumbers(backoff) });
}

/** Replaces durations such as "1.5d" with ms, because a server may read them differently. */
function withNumbers(fields: object): object {
  return Object.fromEntries(Object.entries(fields).map(([name, value]: [string, unknown]) =>
    [name, name.endsWith("_ms") && typeof value === "string" ? msOf(value) : value]));
}
