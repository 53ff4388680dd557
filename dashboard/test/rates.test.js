// A queue's rate and timed pause, and a job's cost.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { button, fill, launchChromium, openPage, press, runShownCommand, see } from "./support/browser.js";
import { addFailedJobs, addJobs, startCluster, until } from "./support/cluster.js";

let cluster, browser;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium(cluster.token);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const open = (t, place) => openPage(t, browser, `${cluster.page}#/${place}`);

test("a rate has a period, which other changes keep", async (t) => {
  await cluster.put("/queues/api", { rate_per_second: 9 });
  const limits = async () => {
    const { rate, rate_period_ms, max_leased } = await cluster.get("/queues/api");
    return [rate, rate_period_ms, max_leased];
  };
  const page = await open(t, "queues/api");
  await see(page, "9 per 1s");

  const edits = [
    [{ Rate$: "100/1m" }, [100, 60_000, null], "100 per 1m"],
    [{ Concurrency$: "4321" }, [100, 60_000, 4321], "4,321"],
    [{ Rate$: "7" }, [7, undefined, 4321], "7 per 1s"],
    [{ Rate$: "5/2h" }, [5, 7_200_000, 4321], "5 per 2h"],
    [{ Rate$: "", Concurrency$: "1234" }, [undefined, undefined, 1234], "1,234"],
  ];
  for (const [values, expected, text] of edits) {
    await press(page, "Edit limits…");
    await fill(page, values);
    await press(page, "Save");
    await see(page.getByRole("region", { name: "Limits" }), text);
    assert.deepEqual(await limits(), expected);
  }

  await press(page, "Edit limits…");
  await fill(page, { Rate$: "100/month" });
  await press(page, "Save");
  await see(page.getByRole("alert"), "Rate must be a number of jobs and a period");
  await fill(page, { Rate$: "30/90s" });
  await runShownCommand(page, cluster);
  assert.deepEqual(await limits(), [30, 90_000, 1234]);
  await page.goto(`${cluster.page}#/queues`);
  await see(page, "At most 1,234 at a time, 30 per 90s");
});

test("a timed pause shows its end, and Resume ends it", async (t) => {
  await addJobs(cluster, "resting", 1);
  await cluster.post("/queues/resting/pause", { for_ms: "1h" });
  const queue = () => cluster.get("/queues/resting");
  const end = new Date((await queue()).paused_until_ms).toISOString().slice(11, 19);
  const page = await openPage(t, browser, undefined, { timezoneId: "UTC" });
  for (const place of ["overview", "queues", "queues/resting"]) {
    await page.goto(`${cluster.page}#/${place}`);
    await page.reload();
    await see(page, new RegExp(`paused until .*${end}`));
  }

  await press(page, "Resume");
  await button(page, "Pause").waitFor();
  assert.equal((await queue()).paused_until_ms, undefined);
  assert.equal(await button(page, "Undo").count(), 0);

  await cluster.post("/queues/resting/pause", { for_ms: "1h" });
  await press(page, "Keep paused");
  await until("it is paused without an end", async () => (await queue()).paused);
  await see(page.getByRole("heading", { level: 1 }), /^paused$/);
});

test("a job shows its cost, and edits of jobs and schedules keep it", async (t) => {
  const costOf = async (id) => (await cluster.get(`/work/get/${id}`)).tags["quorate.cost"];
  await addFailedJobs(cluster, "costly", 1, () => "refused", { cost: 12_000 });
  const page = await open(t, "jobs/costly-1");
  await see(page.getByRole("region", { name: "Details" }), /^Cost\s*12,000$/);
  await press(page, "Edit and retry…");
  await fill(page, { Payload: "1" });
  await press(page, "Save and retry");
  await see(page, "costly-1 changed and retried");
  assert.equal(await costOf("costly-1"), "12000");

  await cluster.put("/schedules/digest", { cron: "0 3 1 1 *", job: { queue: "costly", payload: {}, cost: 40 } });
  await page.goto(`${cluster.page}#/schedules/digest`);
  await press(page, "Edit…");
  await fill(page, { Payload: "2" });
  await press(page, "Save");
  await see(page, "digest saved");
  const { work_id } = await cluster.post("/schedules/digest/run");
  assert.equal(await costOf(work_id), "40");
});
