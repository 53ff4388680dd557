// Turns the API's jobs into the client's.

import { ResultLost } from "./errors.js";
import type { Job, RawJob } from "./jobs.js";
import { omissionMessage } from "./results.js";
import { summaryOf } from "./saved.js";

/** Reads a job of the HTTP API. */
export function jobOf(raw: RawJob): Job {
  const { work_id: id, work_type: type, dead_letter_of: source, waiting_for: waitingFor, result_omitted: omitted, ...rest } = raw;
  if (typeof omitted === "string") {
    rest["resultOmitted"] = omitted;
    // The stored value may be a substitute.
    delete rest["result"];
  }
  if (typeof source === "string") rest["deadLetterOf"] = source;
  if (typeof waitingFor === "string") rest["waitingFor"] = waitingFor;
  if (rest["saved"]) rest["saved"] = summaryOf(rest["saved"]);

  const job = { state: "claimed", queue: "", priority: 0, attempt: 0, payload: null, tags: {}, ...rest, id, type: type ?? "", raw } as Job;
  if (typeof omitted !== "string") return job;
  // It isn't enumerable, so the job can still be copied and printed.
  return Object.defineProperty(job, "result", { get: () => { throw new ResultLost(omissionMessage(id, omitted)); } });
}
