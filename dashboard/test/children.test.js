// Parents, batches and their children.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import axe from "axe-core";
import { launchChromium, openPage, press, see } from "./support/browser.js";
import { finishJobs, startCluster } from "./support/cluster.js";
import { MARKUP } from "./support/hostile.js";

let cluster, browser;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium(cluster.token);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const open = (t, place, options) => openPage(t, browser, `${cluster.page}#/${place}`, options);
const items = (queue, length) => Array.from({ length }, (_, part) => ({ queue, payload: { part } }));
const link = (scope, name) => scope.getByRole("link", { name, exact: typeof name === "string" });
const buttons = (page) => page.locator(".head .buttons button").allInnerTexts();

/** Claims a job. Returns a function that makes a call with its token. */
async function claim(work_id) {
  const [{ token }] = (await cluster.post("/work/claim_batch", { node_id: "w1", queues: [work_id], max: 1, wait_ms: 20_000 })).items;
  return (verb, body) => cluster.post(`/work/${verb}`, { work_id, token, ...body });
}

test("a batch shows its progress, links to a failed child and back, and is cancelled and retried whole", async (t) => {
  await cluster.post("/work/children", { work_id: "import", total: 4, items: items("rows", 4) });
  await finishJobs(cluster, "rows", 1);
  await finishJobs(cluster, "rows", 1, () => "row 2 is invalid");
  const page = await open(t, "jobs?work_type=quorate.batch");
  await see(page.getByRole("cell"), "waiting for its children");
  await link(page, "import").click();
  const panel = page.getByRole("region", { name: "Children" });
  await see(panel, "row 2 is invalid");
  await see(panel, "part");
  assert.match(await panel.innerText(), /2 of 4 finished\s+Completed\s+1\s+Failed\s+1\s+Unfinished\s+2/);
  assert.deepEqual(await panel.locator(".bar i").evaluateAll((parts) => parts.map(({ style }) => style.width)), ["25%", "25%"]);
  assert.deepEqual(await buttons(page), ["Cancel…"]);
  assert.doesNotMatch(await page.locator("main").innerText(), /\d,\d{3} d|message|times out/i);
  await page.evaluate(axe.source);
  assert.deepEqual(await page.evaluate("axe.run().then(({ violations }) => violations.map(({ id }) => id))"), []);

  await panel.getByRole("listitem").getByRole("link").click();
  await see(page, "Child of import.");
  await link(page, "import").click();
  await press(page, "Cancel…");
  await see(page.getByRole("dialog"), "Its unfinished children are cancelled too");
  await press(page, "Cancel the batch");
  await see(panel, "4 of 4 finished");
  assert.deepEqual(await buttons(page), ["Retry…", "Discard…"]);
  await press(page, "Retry…");
  await see(page.getByRole("dialog"), "children are retried too. Completed children don't run again.");
  await press(page, "Retry the batch");
  await finishJobs(cluster, "rows", 3);
  await see(page.locator(".head"), "Completed");
  assert.deepEqual(await buttons(page), ["Discard…"]);
});

test("a waiting parent fits a phone and takes no message, and a completed one links to its children", async (t) => {
  const name = "<img/src=x/onerror=alert(1)>".padEnd(256, "w");
  await cluster.post("/work/add", { work_id: "album", queue: "album", payload: {} });
  const call = await claim("album");
  await call("children", { name, total: 2, items: items("photos", 2) });
  await call("wait", { name, workflow: true });
  await finishJobs(cluster, "photos", 1, () => MARKUP);
  const page = await open(t, "jobs/album", { viewport: { width: 320, height: 640 } });
  await see(page, "Waiting for the children of");
  await see(page, "0 of 2 children completed");
  await page.getByRole("list", { name: "Unsuccessful children" }).waitFor();
  assert.deepEqual(await buttons(page), ["Edit…", "Cancel…"]);
  assert.doesNotMatch(await page.locator("main").innerText(), /\d,\d{3} d|times out/);
  assert.equal(await page.locator("main").evaluate((main) => main.scrollWidth - main.clientWidth), 0);

  await finishJobs(cluster, "photos", 1);
  const resumed = await claim("album");
  await resumed("complete");
  await see(page, "2 retained jobs");
  await link(page, "Show all unsuccessful children").click();
  await see(page, "1 matching");
  await page.goBack();
  await link(page, "Show all children").click();
  await see(page, "2 matching");
});
