// Makes a server's messages name options as the caller wrote them.

import { CLAIM_FIELDS } from "./claims.js";
import { ApiError } from "./errors.js";
import { FILTER_FIELDS } from "./filters.js";
import { JOB_FIELDS } from "./jobs.js";
import { QUEUE_FIELDS } from "./queues.js";
import { BACKOFF_FIELDS } from "./retries.js";
import { SCHEDULE_FIELDS } from "./schedules.js";

const OTHER_FIELDS = { dryRun: "dry_run", ignoreDependencies: "ignore_dependencies", retryInMs: "retry_in_ms" };
const TABLES = [CLAIM_FIELDS, FILTER_FIELDS, JOB_FIELDS, QUEUE_FIELDS, BACKOFF_FIELDS, SCHEDULE_FIELDS, OTHER_FIELDS];
const OPTIONS = new Map(TABLES.flatMap((table) => Object.entries(table).map(([option, field]) => [field, option])));

/** A message with our names for the fields that it quotes. */
export function withOptionNames(message: string): string {
  return message.replace(/`[^`]*`/g, (quoted) => quoted.replace(/\w+_\w+/g, (field) => OPTIONS.get(field) ?? field));
}

/** Throws an error again, with our names in its message. `details.field` keeps the name of the HTTP API. */
export function rethrowWithOptionNames(error: unknown): never {
  if (!(error instanceof ApiError)) throw error;
  const { message, code, retryable, applied, details } = error;
  throw new ApiError({ error: withOptionNames(message), code, retryable, applied, details });
}
