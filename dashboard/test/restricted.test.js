// The dashboard with a token for some queues.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { fill, launchChromium, openPage, press, see } from "./support/browser.js";
import { addFailedJobs, startCluster, until } from "./support/cluster.js";

let cluster, browser, token;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium();
  token = cluster.createToken("team", "read,add,manage", ["mail*"]);
  for (const queue of ["mail", "mail-bulk", "payroll"]) {
    await addFailedJobs(cluster, queue, 2, () => `${queue} is broken`);
    await cluster.put(`/schedules/${queue}-nightly`, { cron: "0 3 1 1 *", job: { queue } });
  }
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

async function signIn(page, secret) {
  await page.getByLabel("Access token").fill(secret);
  await page.keyboard.press("Enter");
}

/** Signs in. A call that the server forbids fails the test. */
async function open(t, place) {
  const page = await openPage(t, browser, `${cluster.page}#/${place}`);
  const forbidden = [];
  page.on("response", (response) => response.status() === 403 && forbidden.push(response.url()));
  t.after(() => assert.deepEqual(forbidden, []));
  await signIn(page, token);
  return page;
}

test("its pages show only its queues, without errors or links to hidden pages", async (t) => {
  const page = await open(t, "overview");
  await see(page, "Your token is for mail*");
  const links = await page.getByRole("navigation", { name: "Pages" }).getByRole("listitem").allInnerTexts();
  assert.deepEqual(
    links.map((text) => text.match(/\w+/)[0]),
    ["Overview", "Queues", "Jobs", "Schedules", "Events"],
  );

  const places = {
    overview: "mail is broken",
    queues: "mail-bulk",
    "queues/mail": "Concurrency",
    "jobs?state=failed": "4 matching",
    "jobs?state=failed&archived=true": "4 matching",
    "jobs/mail-1": "worker-1",
    schedules: "mail-nightly",
    "schedules/mail-nightly": "Next runs",
    events: "Listening",
  };
  for (const [place, text] of Object.entries(places)) {
    await page.goto(`${cluster.page}#/${place}`);
    await see(page, text);
    assert.doesNotMatch(await page.locator("body").innerText(), /payroll|Workers|Cluster/, place);
    assert.equal(await page.locator(".error-box, a[href^='#/workers'], a[href^='#/cluster']").count(), 0, place);
  }

  await page.keyboard.press("Control+k");
  const search = page.getByRole("dialog", { name: "Search" });
  await see(search, "mail-bulk");
  assert.doesNotMatch(await search.innerText(), /payroll|Workers|Usage|Cluster/);
});

test("a link to a hidden page leads to the Overview", async (t) => {
  const page = await open(t, "cluster");
  await page.waitForURL(/#\/overview$/);
  for (const place of ["workers", "workers/worker-1", "usage"]) {
    await page.goto(`${cluster.page}#/${place}`);
    await page.waitForURL(/#\/overview$/);
  }
});

test("its actions change its own jobs, queues and schedules", async (t) => {
  const page = await open(t, "queues/mail-bulk");
  await press(page, "Retry 2…");
  await press(page, "Retry 2 jobs");
  await see(page, "2 jobs retried");
  await press(page, "Edit limits…");
  await fill(page, { Rate$: "10/1m" });
  await press(page, "Save");
  await see(page, "10 per 1m");
  await press(page, "Pause");
  await until("it is paused", async () => (await cluster.get("/queues/mail-bulk")).paused);

  await page.goto(`${cluster.page}#/schedules/mail-nightly`);
  await press(page, "Run now");
  await see(page, /^Job \S+ added$/);

  await page.goto(`${cluster.page}#/jobs?state=failed`);
  await press(page, "Discard…");
  await press(page, "Discard 2 jobs");
  await see(page, "2 jobs discarded");
  assert.deepEqual((await cluster.get("/queues/payroll")).by_status, { failed: 2 });
});

test("it doesn't see what the tab has loaded with an earlier token", async (t) => {
  const page = await openPage(t, browser, `${cluster.page}#/queues`);
  await signIn(page, cluster.createToken("earlier", "admin"));
  await see(page, "payroll");
  await cluster.send("DELETE", "/tokens/earlier");
  await page.getByLabel("Access token").waitFor();

  await page.route("**/queues?*", (route) => route.abort());
  await signIn(page, token);
  await page.getByRole("heading", { name: "Queues" }).waitFor();
  assert.equal(await page.getByText("payroll").count(), 0);
});
