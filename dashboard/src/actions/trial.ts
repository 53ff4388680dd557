// "Try one first": retries one job of many, and reports how its next attempt ends.
import { change } from "../api/change";
import { call } from "../api/client";
import { sleep } from "../api/clock";
import { ENDED } from "../api/jobs";
import { firstLine } from "../text/format";

export interface Trial {
  state: "pending" | "running" | "completed" | "failed";
  text: string;
}

/** Calls `onLeft` once the job is no longer among the failed jobs that were counted. */
export async function runTrial(work_id: string, report: (trial: Trial) => void, onLeft: () => void, signal: AbortSignal) {
  report({ state: "pending", text: "is being retried." });
  const before = await call("GET /work/get/{work_id}", { work_id });
  if (before.state !== "failed") {
    onLeft();
    return report({ state: "failed", text: `wasn't retried: it is already ${before.state}.` });
  }

  const lastToken = Math.max(0, ...before.attempts.map(({ token }) => token));
  await change("POST /work/retry", {}, { work_id }, { ifVersion: before.recordVersion });
  onLeft();

  while (!signal.aborted) {
    await sleep(400);
    if (document.hidden) continue;
    const { attempts, state } = await call("GET /work/get/{work_id}", { work_id });
    const attempt = attempts.find(({ token, end }) => token > lastToken && end !== "released");
    if (attempt?.end === "completed") return report({ state: "completed", text: "completed." });
    if (attempt?.end) return report({ state: "failed", text: `failed again: ${firstLine(attempt.error ?? attempt.end)}` });
    if (ENDED.includes(state)) return report({ state: "failed", text: `didn't run: it is ${state}.` });
    if (attempt) report({ state: "running", text: `is running on ${attempt.node_id}.` });
    else {
      const { reasons } = await call("GET /work/why/{work_id}", { work_id });
      report({ state: "pending", text: `is waiting: ${reasons.map(({ text }) => text).join("; ")}` });
    }
  }
}
