// Log records about jobs.

/** The parts of a job that log records name. */
export interface LoggedJob {
  id: string;
  type: string;
  attempt: number;
  queue: string;
}

/** The job that a log record is about. */
export interface LogFields {
  jobId: string;
  jobType: string;
  jobAttempt: number;
  jobQueue: string;
}

/** Receives a warning. It has `fields` if it is about a job. */
export type WarningHandler = (message: string, fields?: LogFields) => void;

/** Receives the final failure of a job, with the exception of its last attempt. */
export type ErrorHandler = (message: string, error: unknown, fields: LogFields) => unknown;

/** The fields of a log record about this job. */
export function fieldsOf({ id, type, attempt, queue }: LoggedJob): LogFields {
  return { jobId: id, jobType: type, jobAttempt: attempt, jobQueue: queue };
}

/** A handler that never throws: a broken logger must not fail a call or keep a job from being reported. */
export function warnerOf(handler: ((...record: Parameters<WarningHandler>) => unknown) | undefined): WarningHandler {
  if (handler === undefined) return (message) => { console.warn(message); };
  return (...record) => {
    new Promise((resolve) => { resolve(handler(...record)); }).catch((error: unknown) => {
      console.warn("%s (the log handler threw: %s)", record[0], error instanceof Error ? error.message : error);
    });
  };
}

const WARNINGS_MAX = 1000;
const warned = new Set<string>();

/** Logs a warning about the program's code, once per process. */
export function warnOnce(message: string, handler?: WarningHandler): void {
  if (warned.has(message) || warned.size >= WARNINGS_MAX) return;
  warned.add(message);
  warnerOf(handler)(message);
}
