// Finding jobs in the archive, and erasing finished jobs.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { button, launchChromium, openPage, press, runShownCommand, see } from "./support/browser.js";
import { addJobs, archiveFinishedJobs, finishJobs, startCluster } from "./support/cluster.js";

/** The number of archived jobs in each queue. Each queue also has two completed jobs that aren't archived. */
const ARCHIVED = { found: 60, single: 1, live: 3, all: 310, picked: 3, shell: 2, partly: 2 };

let cluster, browser;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium(cluster.token);
  for (const [queue, count] of Object.entries(ARCHIVED)) {
    await addJobs(cluster, queue, count, { share: "ann" });
    await finishJobs(cluster, queue, count);
  }
  await archiveFinishedJobs(cluster);
  for (const queue of Object.keys(ARCHIVED)) {
    for (const work_id of [`${queue}-new-1`, `${queue}-new-2`]) await cluster.post("/work/add", { work_id, queue, payload: "new" });
    await finishJobs(cluster, queue, 2);
  }
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const open = (t, place) => openPage(t, browser, `${cluster.page}#/${place}`);
const count = async (queue) => (await cluster.get(`/work/count?queue=${queue}&archived=true`)).count;
const bulkButtons = (page) => page.getByRole("group", { name: "Bulk actions" }).getByRole("button").allInnerTexts();
const rows = (page) => page.locator("table.jobs tbody tr");

test("a search includes the archive on request, with the same filters and pages", async (t) => {
  const page = await open(t, "jobs?queue=found&state=completed");
  await see(page, "2 matching");
  assert.deepEqual(await bulkButtons(page), ["Retry…", "Discard…"]);

  await page.getByLabel("Include the archive").click();
  await see(page, "62 matching");
  assert.match(page.url(), /archived=true/);
  assert.deepEqual(await bulkButtons(page), ["Discard…"]);
  assert.deepEqual([await rows(page).count(), await rows(page).getByText("archived").count()], [50, 48]);

  await page.getByRole("link", { name: "Next page" }).click();
  await see(page, "12 jobs, newest first");
  await page.reload();
  await see(page, "12 jobs, newest first");
  assert.ok(await page.getByLabel("Include the archive").isChecked());

  await page.getByLabel("Filter jobs").fill("share:ann");
  await page.keyboard.press("Enter");
  await see(page, "60 matching");
});

test("empty pages are followed, and a slow count doesn't hold up the list", async (t) => {
  const page = await open(t, "overview");
  const counted = Promise.withResolvers();
  await page.route("**/work/count?*archived=true*", (route) => counted.promise.then(() => route.fallback()));
  let isEndless = true;
  await page.route("**/work/list?*", async (route) => {
    const url = new URL(route.request().url());
    const after = url.searchParams.get("after");
    if (isEndless) return route.fulfill({ json: { items: [], next: "a1-0", rev: 1 } });
    if (after === "a1-0") return route.fulfill({ json: { items: [], next: "a1-1", rev: 1 } });
    url.searchParams.delete("after");
    await route.fulfill({ response: await route.fetch({ url: url.href }) });
  });

  await page.goto(`${cluster.page}#/jobs?queue=found&state=completed&archived=true`);
  await see(page, "No match so far, but there are more jobs to search.");
  isEndless = false;
  await page.getByRole("link", { name: "Search further" }).click();
  await see(page, "50 jobs, newest first");
  await see(page, "All matching (counting…)");

  counted.resolve();
  await see(page, "62 matching");
  await page.unrouteAll({ behavior: "wait" });
});

test("a completed job and an archived job are erased on their pages", async (t) => {
  const buttonsOf = { "single-new-1": ["Retry…", "Discard…"], "single-1": ["Discard…"] };
  for (const [id, buttons] of Object.entries(buttonsOf)) {
    const page = await open(t, `jobs/${id}`);
    await page.getByRole("region", { name: "Payload" }).waitFor();
    assert.deepEqual(await page.locator(".head .button").allInnerTexts(), buttons);

    await press(page, "Discard…");
    await see(page.getByRole("dialog"), /erases the payload.* for good/);
    await press(page, "Discard the job");
    await see(page, `${id} discarded`);
    await page.getByRole("region", { name: "Payload" }).waitFor({ state: "detached" });
  }
  assert.equal(await count("single"), 1);
});

test("a bulk discard leaves the archive alone if the page doesn't show it", async (t) => {
  const page = await open(t, "jobs?queue=live&state=completed");
  await press(page, "Discard…");
  await see(page.getByRole("dialog"), /for good.*Archived jobs stay/);
  await press(page, "Discard 2 jobs");
  await see(page, "2 jobs discarded");
  assert.equal(await count("live"), 3);
});

test("a bulk discard continues through the archive, beyond one call", async (t) => {
  const page = await open(t, "jobs?queue=all&archived=true");
  await page.getByRole("link", { name: /^Finished/ }).click();
  await press(page, "Discard…");
  await press(page, "Discard 312 jobs");
  await see(page, /^312 jobs discarded$/);
  assert.deepEqual([await count("all"), await count("found")], [0, 62]);
});

test("only the selected jobs are discarded, and an archived one offers nothing else", async (t) => {
  const page = await open(t, "jobs?queue=picked&archived=true");
  await page.getByLabel("Select picked-new-1").check();
  await button(page, "Retry…").waitFor();
  await page.getByLabel("Select picked-2").check();
  await see(page, "2 selected");
  assert.deepEqual(await bulkButtons(page), ["Discard…"]);

  await press(page, "Discard…");
  await press(page, "Discard 2 jobs");
  await see(page, "2 jobs discarded");
  const { items } = await cluster.get("/work/list?queue=picked&archived=true");
  assert.deepEqual(items.map(({ work_id }) => work_id).sort(), ["picked-1", "picked-3", "picked-new-2"]);
});

test("the command of a discard with the archive erases the same jobs", async (t) => {
  const page = await open(t, "jobs?queue=shell&state=completed&share=ann&archived=true");
  await press(page, "Discard…");
  await button(page, "Discard 2 jobs").waitFor();
  await runShownCommand(page, cluster);
  const { items } = await cluster.get("/work/list?queue=shell&archived=true");
  assert.deepEqual(items.map(({ work_id }) => work_id).sort(), ["shell-new-1", "shell-new-2"]);
});

test("a discard reports skipped jobs and unsearched archives until that is dismissed", async (t) => {
  await cluster.post("/work/add", { queue: "needy", payload: {}, depends_on: ["partly-new-1"] });
  const page = await open(t, "jobs?queue=partly&state=completed&archived=true");
  await page.route("**/work/bulk", async (route) => {
    const answer = await (await route.fetch()).json();
    await route.fulfill({ json: { ...answer, unsearched: ["n2"] } });
  });

  await press(page, "Discard…");
  await see(page.getByRole("dialog"), "The archive of n2 couldn't be searched");
  await press(page.getByRole("dialog"), "Discard 3 jobs");
  const notice = page.locator(".notices p");
  await see(notice, /^3 jobs discarded\. 1 job skipped, because unfinished jobs .* The archive of n2 couldn't be searched/);
  assert.equal(await count("partly"), 1);

  await press(notice, "Dismiss");
  await notice.waitFor({ state: "detached" });
});
