// Inserts jobs into the table `quorate_outbox`, on the caller's database connection.

import { newId } from "./ids.js";
import { asSent, type NewJob, type RawJob } from "./jobs.js";
import { tracedSend, type Tracer } from "./tracer.js";
import { validate } from "./validation.js";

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
  const text = JSON.stringify(body);
  validate(JSON.parse(text) as RawJob, (id) => id !== body.work_id);
  return text;
}
