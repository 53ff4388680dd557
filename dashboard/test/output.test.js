// The output of jobs.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, before, test } from "node:test";
import { launchChromium, openPage, press, see } from "./support/browser.js";
import { startCluster, until } from "./support/cluster.js";
import { MARKUP } from "./support/hostile.js";

let cluster, browser;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium(cluster.token);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

/** Claims a job. Returns functions that store output and end the attempt. */
async function claim(work_id) {
  const [{ token }] = (await cluster.post("/work/claim_batch", { node_id: "w1", queues: [work_id], max: 1, wait_ms: 20_000 })).items;
  const isStored = async (item) => (await cluster.post("/work/logs", { items: [item] })).items[0].status === "stored";
  return {
    write: (offset, text) => until("a piece is stored", () => isStored({ work_id, token, offset, text })),
    release: () => cluster.post("/work/release", { work_id, token }),
    fail: () => cluster.post("/work/fail", { work_id, token, retry_in_ms: 0 }),
  };
}

test("output is live, has a tab for each attempt, and stays text", async (t) => {
  await cluster.post("/work/add", { work_id: "live", queue: "live", lease_ms: "10m", payload: {} });
  const first = await claim("live");
  const page = await openPage(t, browser, `${cluster.page}#/jobs/live`);
  const panel = page.getByRole("region", { name: "Output" });
  await first.write(0, `\x1b[31m${MARKUP}\x07\n`);
  await see(panel, MARKUP);
  await first.write(5000, "after a gap\n");
  await see(panel, "after a gap");
  assert.match(await panel.locator("pre").textContent(), /^<script>.*\n… .* missing …after a gap\n$/);
  assert.equal(await panel.locator("script, img").count(), 0);
  await first.fail();
  const second = await claim("live");
  await second.write(0, "second attempt\n");
  await see(panel, "second attempt");
  await press(panel, /^Attempt 1/);
  await see(panel, "after a gap");
  await second.release();
  await (await claim("live")).write(0, "resumed\n");
  await press(panel, /^Run 2 \d\d:/);
  await see(panel, "second attempt");
});

test("of 16 MB the page shows the end, and the download has all", async (t) => {
  await cluster.post("/work/add", { work_id: "large", queue: "large", lease_ms: "10m", payload: {} });
  const { write } = await claim("large");
  const text = Array.from({ length: 160_000 }, (_, line) => `${`line ${line + 1} `.padEnd(99, ".")}\n`).join("");
  for (let offset = 0; offset < text.length; offset += 250_000) await write(offset, text.slice(offset, offset + 250_000));
  const page = await openPage(t, browser, `${cluster.page}#/jobs/large`, { viewport: { width: 390, height: 800 } });
  await see(page, "line 160000 ");
  assert.ok((await page.locator("pre.log").textContent()).length < 200_000);
  assert.ok(await page.evaluate("document.documentElement.scrollWidth <= innerWidth"));
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Download")]);
  assert.ok((await readFile(await download.path(), "utf8")) === text);
});
