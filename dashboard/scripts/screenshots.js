// Takes screenshots of every page: wide and 390 px, light and dark.
// `npm run screenshots -- FOLDER [SECONDS]` first lets the simulated company work that long, and kills the leader once.
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { launchChromium } from "../test/support/browser.js";
import { startCluster } from "../test/support/cluster.js";
import { startCompany } from "./company.js";

const [folder, seconds = 60] = process.argv.slice(2);
if (!folder) throw new Error("usage: npm run screenshots -- FOLDER [SECONDS]");
const cluster = await startCluster({ size: 3, isPatient: false, isOpen: true });
const browser = await launchChromium();
const page = await browser.newPage();

async function capture(name) {
  for (const [size, width] of [
    ["wide", 1360],
    ["phone", 390],
  ]) {
    await page.setViewportSize({ width, height: 860 });
    // The page scrolls inside `main`, so the window has to grow to show all of it.
    const height = await page.locator("main").evaluate((main) => innerHeight + main.scrollHeight - main.clientHeight);
    await page.setViewportSize({ width, height: Math.min(1_400, height) });
    for (const colorScheme of ["light", "dark"]) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: join(folder, `${name}-${size}-${colorScheme}.png`) });
    }
  }
  await page.setViewportSize({ width: 1360, height: 860 });
}

async function show(name, place, button) {
  await page.goto(`${cluster.page}#/${place}`);
  // Gives the event stream time to show something.
  await sleep(name === "events" ? 3_000 : 1_000);
  if (button) await page.getByRole("button", { name: button }).first().click();
  await capture(name);
  if (button) await page.keyboard.press("Escape");
}

const newest = async (query) => (await cluster.get(`/work/list?${query}&order=newest&limit=1`)).items[0].work_id;

try {
  await show("empty", "overview");
  await startCompany(cluster);
  await cluster.post("/election/transfer", { to: "n3" });
  await sleep(seconds * 700);
  await cluster.nodes[2].kill();
  await sleep(seconds * 100);
  await show("node-down", "overview");
  await show("cluster", "cluster");
  cluster.nodes[2].start();
  await sleep(seconds * 200);
  for (const place of ["queues", "jobs", "workers", "schedules", "usage"]) await show(place, place);
  await show("queue", "queues/webhooks");
  await show("jobs-failed", "jobs?state=failed&queue=webhooks");
  await show("job-failed", `jobs/${await newest("state=failed&queue=webhooks")}`);
  await show("job-running", `jobs/${await newest("state=running&queue=transcode")}`);
  await show("job-blocked", "jobs/year");
  await show("worker", "workers/gpu-1");
  await show("schedule", "schedules/poll-feeds");
  await show("events", "events?show=jobs");
  await show("audit", "events?show=audit");
  await show("dialog-retry", "overview", /^Retry \d/);
  await show("dialog-schedule", "schedules/nightly-report", "Edit…");
  await show("dialog-search", "queues", "Search");
  await show("dialog-shortcuts", "queues", "Keyboard shortcuts");
  await show("overview", "overview");
  await cluster.nodes[0].kill();
  await page.getByRole("alert").first().waitFor();
  await capture("offline");
} finally {
  await browser.close();
  await cluster.stop();
}
// The company's loops never end by themselves.
process.exit();
