// Every page shows user input as text, is accessible, and fits a phone.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import axe from "axe-core";
import { changeAnswer, launchChromium, openPage, press, see } from "./support/browser.js";
import { startCluster } from "./support/cluster.js";
import { addHostileData, PLACES } from "./support/hostile.js";

let cluster, browser;
before(async () => {
  cluster = await startCluster();
  browser = await launchChromium(cluster.token);
  await addHostileData(cluster);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

async function visit(page, place) {
  await page.goto(`${cluster.page}#/${place}`);
  await page.getByText(PLACES[place]).filter({ visible: true }).first().waitFor();
}

/** Runs all of axe's rules in the light theme, and those about contrast in the dark one. */
function findViolations(page) {
  return page.evaluate(async () => {
    const found = [];
    const tags = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"];
    for (const [theme, runOnly] of [
      ["light", tags],
      ["dark", ["color-contrast"]],
    ]) {
      document.documentElement.dataset.theme = theme;
      const { violations } = await globalThis.axe.run(document, { runOnly, resultTypes: ["violations"] });
      found.push(...violations.map(({ id, nodes: [node] }) => `${location.hash} ${theme} ${id}: ${node.html} ${node.failureSummary}`));
    }
    return found;
  });
}

test("markup stays text, and no page is wider than 320 px", async (t) => {
  // Without the policy, which would hide a mistake of the page. 320 px is also a desktop window at a zoom of 400 %.
  const page = await openPage(t, browser, undefined, { bypassCSP: true, viewport: { width: 320, height: 640 } });
  for (const place of Object.keys(PLACES)) {
    await visit(page, place);
    assert.equal(await page.locator("body script, img").count(), 0, place);
    assert.equal(await page.locator("main").evaluate((main) => main.scrollWidth - main.clientWidth), 0, place);
  }
});

test("a phone has the search and the theme's button", async (t) => {
  const page = await openPage(t, browser, cluster.page, { viewport: { width: 390, height: 640 } });
  await press(page, "Theme: system");
  await press(page, /^Search/);
  await page.keyboard.type("failed jobs");
  await page.keyboard.press("Enter");
  await page.waitForURL(/state=failed/);
});

test("axe finds nothing on any page or in a dialog", async (t) => {
  const page = await openPage(t, browser, cluster.page);
  await page.evaluate(axe.source);
  const violations = [];
  for (const place of Object.keys(PLACES)) {
    await visit(page, place);
    violations.push(...(await findViolations(page)));
  }
  for (const [place, name] of [
    ["overview", "Retry 3…"],
    ["schedules", "New schedule…"],
    ["schedules", "Keyboard shortcuts"],
    ["schedules", /^Search/],
  ]) {
    await visit(page, place);
    await press(page, name);
    await page.getByRole("dialog").waitFor();
    violations.push(...(await findViolations(page)));
    await page.keyboard.press("Escape");
  }
  assert.deepEqual(violations, []);
});

test("a chart shows a gap as missing data, not as zero", async (t) => {
  const page = await openPage(t, browser, cluster.page);
  await page.getByRole("button", { name: "5 min", pressed: true }).waitFor();
  await see(page, "Counting began at");
  await changeAnswer(page, "/rates", ({ from_ms, step_ms }) => ({
    since_ms: 0,
    gaps: [{ from_ms: from_ms + 20 * step_ms, to_ms: from_ms + 40 * step_ms }],
  }));
  await page.getByRole("button", { name: "1 hour", pressed: true }).waitFor();
  await page.locator(".plot .gap").waitFor();
  await page.locator(".plot").hover();
  await see(page, "– completed");
  await page.locator(".plot").hover({ position: { x: 5, y: 50 } });
  await see(page, /^0 completed$/);
  await page.unrouteAll({ behavior: "wait" });
});

test("the overview doesn't claim that no job is lost while replicas differ", async (t) => {
  const page = await openPage(t, browser);
  let troubles = [];
  const changes = [{ at_ms: Date.now(), term: 2, leader_id: "n1", cause: "crash", gap_ms: 20 }];
  await changeAnswer(page, "/status", () => ({ troubles }));
  await page.route("**/election/status*", (route) => route.fulfill({ json: { changes } }));
  await page.goto(cluster.page);
  await see(page, "No accepted job is lost");
  troubles = [{ code: "replicas_differ", severity: "critical", subject: "n3", text: "n3 has other data.", mend: "" }];
  await see(page, "n3 has other data");
  assert.equal(await page.getByText("No accepted job is lost").count(), 0);
  await page.unrouteAll({ behavior: "wait" });
});

test("the overview warns that a cluster is open", async (t) => {
  const page = await openPage(t, browser);
  await changeAnswer(page, "/status", () => ({ open_to: "everyone who reaches it" }));
  await page.goto(cluster.page);
  await see(page, "This cluster is open to everyone who reaches it");
  await page.unrouteAll({ behavior: "wait" });
});

test("jobs and errors are listed by a server without previews and task names", async (t) => {
  const page = await openPage(t, browser);
  // Such a server responds with 400, which `openPage` would report.
  await page.route(/preview=/, (route) => route.fulfill({ status: 422, json: { code: "invalid_argument" } }));
  await changeAnswer(page, "/work/errors", ({ errors }) => ({ errors: errors.map((group) => ({ ...group, work_types: undefined })) }));
  await visit(page, "overview");
  await visit(page, "jobs");
  await see(page, "mail-1");
  await page.unrouteAll({ behavior: "wait" });
});
