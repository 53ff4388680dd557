// Simulates a small company on a cluster: programs that add jobs, workers, schedules, and three things that fail.
import { setTimeout as sleep } from "node:timers/promises";

const between = (low, high) => Math.floor(low + Math.random() * (high - low));
const pick = (items) => items[between(0, items.length)];
const SHOPS = ["acme", "globex", "initech", "umbrella", "hooli"];
const NAMES = ["ada", "grace", "linus", "margaret", "alan", "barbara"];
const STACK = "    at TCPConnectWrap.afterConnect (node:net:1606:16)\n    at deliver (deliver.js:48:11)";
const FILMS = ["harbour-at-dawn", "night-bus", "low-tide", "paper-moons"];

/** For each queue: the mean time between two jobs, the job with number `n`, and the work, which throws to fail. */
const QUEUES = {
  webhooks: {
    everyMs: 250,
    job(n) {
      const shop = pick(SHOPS);
      const payload = { url: `https://hooks.${shop}.example/orders`, event: "order.paid", order: n, total: between(900, 48_000) / 100 };
      const retries = { max_attempts: 3, backoff: { initial_ms: 1_000 } };
      return { work_id: `hook-${n}`, work_type: "deliver_webhook", share: shop, tags: { shop }, ...retries, payload };
    },
    async work({ tags, payload }) {
      await sleep(between(40, 500));
      if (tags.shop !== "acme" || payload.order % 3) return { status: 200 };
      throw new Error(`connect ECONNREFUSED 10.4.2.${between(11, 19)}:443 (hooks.acme.example)\n${STACK}`);
    },
  },
  mail: {
    everyMs: 400,
    job: (n) => ({
      work_id: `mail-${n}`,
      work_type: pick(["send_receipt", "send_welcome"]),
      max_attempts: 1,
      payload: { to: `${pick(NAMES)}${n}@example.org` },
    }),
    async work({ payload }) {
      await sleep(between(80, 400));
      if (Math.random() < 0.03) throw new Error(`550 5.1.1 <${payload.to}>: mailbox unavailable`);
    },
  },
  invoices: {
    everyMs: 3_000,
    job: (n) => ({
      work_id: `invoice-${n}`,
      work_type: "render_invoice",
      max_attempts: 1,
      payload: { customer: n, vat_id: n % 12 ? `EU${n}` : null },
    }),
    async work({ payload }) {
      await sleep(between(500, 1_800));
      if (!payload.vat_id) throw new Error(`customer ${payload.customer} has no VAT id`);
    },
  },
  thumbnails: {
    everyMs: 300,
    job: (n) => ({ work_type: "resize", payload: { source: `photos/${n}.jpg` } }),
    work: () => sleep(between(150, 900)),
  },
  transcode: {
    everyMs: 15_000,
    job: (n) => ({ work_id: `${pick(FILMS)}-${n}`, work_type: "h265", needs: { vram_gb: 24 }, payload: { preset: "slow" } }),
    async work(_, report) {
      const lines = [];
      for (let percent = 0; percent < 100; percent += 4) {
        lines.push(`frame=${percent * 870} fps=${between(210, 260)} size=${percent * 2_700}KiB`);
        await report({ percent, log: lines.join("\n") });
        await sleep(2_000);
      }
    },
  },
};

const WORKERS = [
  { node_id: "hooks-1", queues: ["webhooks"], slots: 2, labels: { zone: "fra-1" } },
  { node_id: "hooks-2", queues: ["webhooks"], slots: 2, labels: { zone: "fra-2" } },
  { node_id: "office-1", queues: ["mail", "invoices", "reports"], slots: 3, labels: { zone: "fra-1" } },
  { node_id: "pixels-1", queues: ["thumbnails"], slots: 4, labels: { zone: "fra-2" } },
  { node_id: "gpu-1", queues: ["transcode"], slots: 4, labels: { zone: "ams-1" }, capacity: { vram_gb: 96 } },
];

const SCHEDULES = {
  "nightly-report": { cron: "0 3 * * *", time_zone: "Europe/Berlin", job: { queue: "reports", payload: { format: "pdf" } } },
  "weekday-digest": { cron: "30 7 * * mon-fri", time_zone: "Europe/Berlin", job: { queue: "reports" } },
  "hourly-usage": { cron: "0 * * * *", job: { queue: "reports" } },
  "poll-feeds": { every_ms: "30s", overlap: "skip", job: { queue: "reports" } },
  "old-import": { cron: "*/15 8-18 * * mon-fri", paused: true, job: { queue: "reports" } },
};

/** Repeats `step` until the process ends. Calls fail while a node is down, so an error only causes a pause. */
async function repeat(step) {
  for (;;) await step().catch(() => sleep(500));
}

async function workOnce(cluster, claim) {
  const { work: job } = await cluster.post("/work/claim", { ...claim, wait_ms: 20_000 });
  if (!job) return;
  const lease = { work_id: job.work_id, token: job.token };
  await cluster.post("/work/start", lease);
  const report = (progress) => cluster.post("/work/heartbeat", { items: [{ ...lease, progress }] }).catch(() => {});
  await Promise.resolve(QUEUES[job.queue]?.work(job, report)).then(
    (result) => cluster.post("/work/complete", { ...lease, result }),
    (error) => cluster.post("/work/fail", { ...lease, error: error.message }),
  );
}

export async function startCompany(cluster) {
  for (const [name, schedule] of Object.entries(SCHEDULES)) await cluster.put(`/schedules/${name}`, schedule);
  await cluster.put("/queues/webhooks", { rate_per_second: 50 });
  await cluster.put("/queues/newsletter", { paused: true });
  await cluster.post("/work/add_batch", { items: Array(640).fill({ queue: "newsletter", payload: { issue: 51 } }) });
  await cluster.post("/work/add", { work_id: "year-europe", queue: "reports" });
  await cluster.post("/work/add", { work_id: "year-asia", queue: "reports", delay_ms: "9h" });
  await cluster.post("/work/add", { work_id: "year", queue: "reports", depends_on: ["year-europe", "year-asia"] });
  for (const [queue, { everyMs, job }] of Object.entries(QUEUES)) {
    let count = 48_000;
    repeat(async () => {
      await cluster.post("/work/add", { queue, ...job(count++) });
      await sleep(between(0, 2 * everyMs));
    });
  }
  for (const { node_id, slots } of WORKERS) await cluster.post("/work/announce", { node_id, concurrency: slots });
  for (const { slots, ...claim } of WORKERS) for (let slot = 0; slot < slots; slot += 1) repeat(() => workOnce(cluster, claim));
}
