#!/usr/bin/env node
// The dashboard beside a million jobs: how long its filtered lists take, and what ten open pages cost their server.
//
//   (cd dashboard && npm ci) && QUEUE_BIN=target/dist/queue benches/dashboard_latency.mjs [JOBS [1000000]]
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { launchChromium } from "../dashboard/test/support/browser.js";
import { addFailedJobs, run, startCluster } from "../dashboard/test/support/cluster.js";

const JOBS = process.argv[2] ?? "1000000";
const MEASURE_MS = 20_000;
const LISTS = ["state=failed", "queue=backlog&state=pending", "queue=mail&error=mailbox", "text=nowhere"];
const PAGES = ["overview", "overview", "overview", "queues", "queues/mail", "queues/backlog", "jobs", "jobs?state=failed", "workers", "cluster"];

const cluster = await startCluster({ size: 3, isPatient: false, isOpen: true });
const browser = await launchChromium();
const bench = (...words) => run(["bench", ...words, "--addr", cluster.nodes[1].url]);

/** Returns the share of a core that the pages' server uses meanwhile, in percent. */
async function processorUse() {
  // The times of all threads, in hundredths of a second.
  const ticks = () => readFileSync(`/proc/${cluster.nodes[0].child.pid}/stat`, "utf8").split(" ").slice(13, 15).reduce((sum, it) => sum + Number(it), 0);
  const before = ticks();
  await sleep(MEASURE_MS);
  return ((ticks() - before) * 1_000) / MEASURE_MS;
}

/** Returns the ms from opening a list in a new tab until the server's answer is there in full. */
async function timeList(filter) {
  const page = await browser.newPage();
  const listed = page.waitForResponse((response) => response.url().includes("/work/list") && response.ok());
  await page.goto(`${cluster.page}#/jobs?${filter}`);
  await (await listed).finished();
  const ms = await page.evaluate(() => performance.getEntriesByType("resource").find(({ name }) => name.includes("/work/list")).responseEnd);
  await page.close();
  return Math.round(ms);
}

try {
  // The oldest jobs, which a list of the newest finds last.
  await addFailedJobs(cluster, "mail", 200, (index) => `550 mailbox ${index} unavailable`);
  const [code] = await once(bench("fill", "--jobs", JOBS, "--queue", "backlog").child, "exit");
  if (code !== 0) throw new Error(`queue bench fill ended with ${code}`);
  console.log(`${(await cluster.get("/work/status")).total_items} jobs`);
  for (const filter of LISTS) {
    const times = [];
    while (times.length < 5) times.push(await timeList(filter));
    console.log(`jobs?${filter}: ${times.sort((a, b) => a - b)[2]} ms (${times.join(" ")})`);
  }
  // With some work, the revision changes all the time, so that the pages ask for everything.
  const work = bench("--rate", "20", "--producers", "2", "--consumers", "2", "--duration", "10m", "--queue", "steady");
  for (const round of [1, 2]) {
    const without = await processorUse();
    const context = await browser.newContext();
    for (const place of PAGES) await (await context.newPage()).goto(`${cluster.page}#/${place}`, { waitUntil: "networkidle" });
    console.log(`round ${round}: ${without.toFixed(1)} % of a core without pages, ${(await processorUse()).toFixed(1)} % with ten`);
    await context.close();
  }
  await work.kill();
} finally {
  await browser.close();
  await cluster.stop();
}
