// The page while nodes die, and while its tab is hidden.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launchChromium, openPage, press, see } from "./support/browser.js";
import { addJobs, finishJobs, startCluster, until } from "./support/cluster.js";

let cluster, browser;
before(async () => {
  cluster = await startCluster({ size: 3 });
  browser = await launchChromium(cluster.token);
  await addJobs(cluster, "mail", 20);
  await finishJobs(cluster, "mail", 15);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const leader = () => until("a node leads", async () => (await cluster.get("/status")).leader_id);

test("a hidden tab makes no calls", async (t) => {
  const page = await openPage(t, browser);
  await page.clock.install();
  await page.addInitScript(() => {
    const { fetch } = globalThis;
    globalThis.calls = [];
    globalThis.fetch = (url, options) => (globalThis.calls.push({ url, signal: options.signal }), fetch(url, options));
  });
  // A headless browser has no tabs to switch between. The calls are counted from the moment of the change.
  const setHidden = (isHidden) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { configurable: true, value });
      globalThis.stream = globalThis.calls.findLast(({ url }) => url.startsWith("./events"));
      globalThis.calls = [];
      document.dispatchEvent(new Event("visibilitychange"));
    }, isHidden);
  const calls = () => page.evaluate(() => globalThis.calls.map(({ url }) => url));
  for (const [place, text] of [
    ["overview", "Per second"],
    // Only events of jobs: one about a node that stalls would replace this text.
    ["events?show=jobs", "Listening"],
  ]) {
    await page.goto(`${cluster.page}#/${place}`);
    await see(page, text);
    await setHidden(true);
    for (let round = 0; round < 5; round += 1) await page.clock.runFor(12_000);
    assert.deepEqual(await calls(), []);
    if (text === "Listening") assert.ok(await page.evaluate(() => globalThis.stream.signal.aborted), "the stream is closed");
    await setHidden(false);
    await until("it polls again", async () => (await calls()).some((url) => url.startsWith("./status")));
  }
});

test("a button hands the leadership to another node", async (t) => {
  const page = await openPage(t, browser, `${cluster.page}#/cluster`);
  const next = (await leader()) === "n2" ? "n3" : "n2";
  await press(page.locator(".node", { hasText: next }), "Make leader");
  await see(page, `handed over. ${next} took over`);
  assert.equal(await leader(), next);
});

test("the page outlives the leader, and then its own node", async (t) => {
  const oldName = await leader();
  const old = cluster.nodes.find(({ name }) => name === oldName);
  const [own, other] = cluster.nodes.filter((node) => node !== old);
  const page = await openPage(t, browser, own.page);
  await see(page, /^15 completed$/);
  await old.kill();
  // A killed process keeps its sockets until its write to a busy disk has ended, so the survivors may see silence.
  await see(page, new RegExp(`${old.name} (crashed|stopped responding)\\. (${own.name}|${other.name}) took over after [\\d.]+ m?s`));
  await page.getByRole("heading", { level: 1, name: new RegExp(old.name) }).waitFor();
  await finishJobs(cluster, "mail", 5);
  await see(page, /^20 completed$/);
  assert.equal(await page.getByRole("alert").count(), 0);

  await page.getByRole("link", { name: "Cluster" }).click();
  await see(page.locator(".node", { hasText: old.name }), "down");
  await own.kill();
  const alert = page.getByRole("alert");
  await see(alert, `${own.name} doesn't answer`);
  assert.equal(await alert.getByRole("link", { name: `Open on ${other.name}` }).getAttribute("href"), `//${other.address}/#/cluster`);
  // The last node has no majority, and still shows the jobs.
  const last = await openPage(t, browser, `${other.page}#/jobs`);
  await see(last, "mail-20");
  own.start();
  await alert.waitFor({ state: "detached" });
});
