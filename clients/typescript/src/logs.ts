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
