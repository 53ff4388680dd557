// Jobs, a worker and a schedule with markup in every field that accepts it, and the pages that show them.
import { addFailedJobs } from "./cluster.js";

export const MARKUP = "<script>alert(1)</script><img src=x onerror=alert(2)>";

export async function addHostileData(cluster) {
  const fields = { payload: { [MARKUP]: MARKUP, lines: `${MARKUP}\n${MARKUP}` }, tags: { [MARKUP]: MARKUP } };
  await addFailedJobs(cluster, "mail", 3, () => MARKUP, fields);
  await cluster.post("/work/change", { work_id: "mail-1", priority: 60, by: MARKUP });
  await cluster.post("/work/bulk", { do: "cancel", where: { text: MARKUP, queue: "other" } });
  for (const work_id of ["done", "running"]) {
    await cluster.post("/work/add", { work_id, queue: "mail", lease_ms: "1h", ...fields });
    const {
      work: { token },
    } = await cluster.post("/work/claim", { node_id: "worker-1", queues: ["mail"], labels: { [MARKUP]: MARKUP } });
    if (work_id === "done") await cluster.post("/work/complete", { work_id, token, result: MARKUP });
    else await cluster.post("/work/heartbeat", { items: [{ work_id, token, progress: { log: MARKUP, percent: 40 } }] });
  }
  await cluster.post("/work/add", { work_id: "blocked", queue: "mail", depends_on: ["running"], payload: [MARKUP, 1, null] });
  await cluster.put("/schedules/yearly", { cron: "0 3 1 1 *", job: { queue: "mail", ...fields } });
}

/** Each place, and a text that it shows once it has loaded. */
export const PLACES = {
  overview: MARKUP,
  queues: "Longest wait",
  "queues/mail": MARKUP,
  jobs: MARKUP,
  [`jobs?state=failed&error=${encodeURIComponent(MARKUP)}`]: "3 matching",
  "jobs/mail-1": `by ${MARKUP}`,
  "jobs/running": "Needed by",
  "jobs/done": "Result",
  "jobs/blocked": "Depends on",
  "jobs/unknown": "No job has this id",
  workers: MARKUP,
  "workers/worker-1": "Jobs that failed on this worker",
  schedules: "Every year on January 1 at 03:00",
  "schedules/yearly": MARKUP,
  usage: "Run time",
  cluster: "Free disk",
  "events?show=audit": "cancelled jobs",
};
