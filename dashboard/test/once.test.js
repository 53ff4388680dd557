// On three busy servers, every action takes effect once: after a double click, and after a lost response and a second press.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { button, doubleClick, fill, launchChromium, loseNextResponse, openPage, press, see } from "./support/browser.js";
import { addFailedJobs, addJobs, finishJobs, startCluster, until } from "./support/cluster.js";
import { addAndClaim, addFailedWorkflow, claim } from "./support/jobs.js";
import { startTraffic } from "./support/traffic.js";

let cluster, browser, traffic;
before(async () => {
  cluster = await startCluster({ size: 3 });
  browser = await launchChromium(cluster.token);
  traffic = startTraffic(cluster, 10);
});
after(async () => {
  await traffic?.stop();
  await Promise.all([browser?.close(), cluster?.stop()]);
});

const job = (id) => cluster.get(`/work/get/${id}`);
const stateOf = async (id) => (await job(id)).state;
const counts = async (queue) => (await cluster.get(`/queues/${queue}`)).by_status;
const schedule = async (name) => (await cluster.get(`/schedules/${name}`)).schedule;

const addDelayed = (id) => cluster.post("/work/add", { work_id: id, queue: id, delay_ms: "1h" });
const addFailed = (id) => addFailedJobs(cluster, id, 3, () => "refused");
const addSchedule = (name) => cluster.put(`/schedules/${name}`, { cron: "0 3 1 1 *", job: { queue: name } });
const failAgain = async (id) => (await claim(cluster, id))("fail", { retry: false, error: "again" });
const addOneMore = (queue) => cluster.post("/work/add", { queue });

async function addDeadLetter(id) {
  await cluster.put(`/queues/${id}`, { dead_letters_to: `${id}.dead`, dead_letters_after: 1 });
  const call = await addAndClaim(cluster, id);
  await call("fail", {});
}

/** A retry has taken effect once if the job, which a worker then fails again, stays failed. */
const retryOfWorkflow = {
  prepare: (id) => addFailedWorkflow(cluster, id),
  place: (id) => `jobs/${id}`,
  meanwhile: failAgain,
  read: stateOf,
  expected: "failed",
};

/**
 * `prepare` makes the records, whose name is `id`. `opens` is the button of the dialog, and `presses` the one that acts.
 * `meanwhile` is what workers or a second operator do after the action. Then `read` must return `expected`.
 */
const ACTIONS = {
  "pausing a queue in the list": {
    prepare: (id) => Promise.all([addJobs(cluster, `${id}.a`, 1), addJobs(cluster, `${id}.b`, 1)]),
    place: (id) => `queues?name=${id}`,
    scope: (page, id) => page.getByRole("row", { name: `${id}.b` }),
    presses: "Pause",
    read: (id) => Promise.all(["a", "b"].map(async (part) => (await cluster.get(`/queues/${id}.${part}`)).paused)),
    expected: [false, true],
  },
  "resuming a share": {
    async prepare(id) {
      await addJobs(cluster, id, 1, { share: "acme" });
      await cluster.post(`/queues/${id}/pause`, { share: "acme", for_ms: "1h" });
    },
    place: (id) => `queues/${id}`,
    opens: "Resume…",
    presses: "Resume the share",
    meanwhile: (id) => cluster.post(`/queues/${id}/pause`, { share: "acme", for_ms: "1h" }),
    read: async (id) => (await cluster.get(`/queues/${id}/shares`)).count,
    expected: 1,
  },
  "cancelling all jobs of a queue": {
    prepare: (id) => addJobs(cluster, id, 2),
    place: (id) => `queues/${id}`,
    opens: "Cancel all jobs…",
    presses: "Cancel all jobs",
    meanwhile: addOneMore,
    read: counts,
    expected: { pending: 1, cancelled: 2 },
  },
  "editing limits": {
    prepare: (id) => addJobs(cluster, id, 1),
    place: (id) => `queues/${id}`,
    opens: "Edit limits…",
    fills: () => ({ Concurrency$: "5" }),
    presses: "Save",
    meanwhile: (id) => cluster.put(`/queues/${id}`, { max_leased: 7 }),
    read: async (id) => (await cluster.get(`/queues/${id}`)).max_leased,
    expected: 7,
  },
  "adding a job": {
    prepare: (id) => cluster.put(`/queues/${id}`, {}),
    place: (id) => `queues/${id}`,
    opens: "Add a job…",
    presses: "Add the job",
    read: counts,
    expected: { pending: 1 },
  },
  "editing a job": {
    prepare: addDelayed,
    place: (id) => `jobs/${id}`,
    opens: "Edit…",
    fills: () => ({ Priority: "70" }),
    presses: "Save",
    meanwhile: (work_id) => cluster.post("/work/change", { work_id, priority: 80 }),
    read: async (id) => (await job(id)).priority,
    expected: 80,
  },
  "running a job now": { prepare: addDelayed, place: (id) => `jobs/${id}`, presses: "Run now", read: stateOf, expected: "pending" },
  "cancelling a job": {
    prepare: addDelayed,
    place: (id) => `jobs/${id}`,
    opens: "Cancel…",
    presses: "Cancel the job",
    read: stateOf,
    expected: "cancelled",
  },
  "discarding a job": {
    prepare: addFailed,
    place: (id) => `jobs/${id}-1`,
    opens: "Discard…",
    presses: "Discard the job",
    read: counts,
    expected: { failed: 2 },
  },
  "retrying a job": { ...retryOfWorkflow, presses: "Retry" },
  "editing and retrying": { ...retryOfWorkflow, opens: "Edit and retry…", presses: "Save and retry" },
  "starting over": {
    ...retryOfWorkflow,
    // With a step after this one, it would also need force.
    async prepare(id) {
      const call = await addAndClaim(cluster, id);
      await call("save", { step: "charge", workflow: true, value: 1 });
      await call("fail", { retry: false, error: "no such address" });
    },
    opens: "Start over…",
    presses: "Forget and retry",
  },
  "retrying a step": { ...retryOfWorkflow, opens: "Retry this step…", presses: "Retry the step" },
  "moving a job back": {
    prepare: addDeadLetter,
    place: (id) => `jobs/${id}`,
    presses: "Move back",
    read: counts,
    expected: { pending: 1 },
  },
  "waking a job": {
    prepare: async (id) => (await addAndClaim(cluster, id))("wait", { name: "nap", sleep: true, timeout_ms: "1h" }),
    place: (id) => `jobs/${id}`,
    presses: "Wake now",
    read: stateOf,
    expected: "pending",
  },
  "sending a message": {
    prepare: async (id) => (await addAndClaim(cluster, id))("wait", { name: "next", workflow: true, topics: ["approval"] }),
    place: (id) => `jobs/${id}`,
    opens: "Send message…",
    presses: "Send the message",
    read: async (id) => (await job(id)).saved.unread_messages.length,
    expected: 1,
  },
  "retrying in bulk": {
    prepare: addFailed,
    place: (id) => `jobs?queue=${id}&state=failed`,
    opens: "Retry…",
    presses: "Retry 3 jobs",
    meanwhile: (id) => finishJobs(cluster, id, 3, () => "again"),
    read: counts,
    expected: { failed: 3 },
  },
  "cancelling in bulk": {
    prepare: (id) => addJobs(cluster, id, 3),
    place: (id) => `jobs?queue=${id}&state=pending`,
    opens: "Cancel…",
    presses: "Cancel 3 jobs",
    meanwhile: addOneMore,
    read: counts,
    expected: { pending: 1, cancelled: 3 },
  },
  "moving in bulk": {
    prepare: (id) => addJobs(cluster, id, 3),
    place: (id) => `jobs?queue=${id}&state=pending`,
    opens: "Move…",
    fills: (id) => ({ "New queue": `${id}.new` }),
    presses: "Move 3 jobs",
    meanwhile: addOneMore,
    read: (id) => counts(`${id}.new`),
    expected: { pending: 3 },
  },
  "moving back in bulk": {
    prepare: addDeadLetter,
    place: (id) => `queues/${id}.dead`,
    opens: "Move back…",
    presses: "Move back",
    meanwhile: async (id) => (await claim(cluster, id))("fail", {}),
    read: (id) => counts(`${id}.dead`),
    expected: { pending: 1 },
  },
  "discarding an error group": {
    prepare: addFailed,
    place: (id) => `queues/${id}`,
    opens: "Discard…",
    presses: "Discard 3 jobs",
    meanwhile: (id) => addOneMore(id).then(() => finishJobs(cluster, id, 1, () => "refused")),
    read: counts,
    expected: { failed: 1 },
  },
  "trying one job first": {
    prepare: addFailed,
    place: (id) => `queues/${id}`,
    opens: "Retry 3…",
    presses: "Try one first",
    read: counts,
    expected: { pending: 1, failed: 2 },
  },
  "draining a worker": {
    prepare: (node_id) => cluster.post("/work/announce", { node_id, concurrency: 1 }),
    place: (id) => `workers/${id}`,
    presses: "Drain",
    read: async (id) => (await cluster.get(`/workers/${id}`)).draining,
    expected: true,
  },
  "creating a schedule": {
    prepare() {},
    place: () => "schedules",
    opens: "New schedule…",
    fills: (id) => ({ Name: id, Cron: "0 3 1 1 *", Queue: id }),
    presses: "Save",
    meanwhile: (id) => cluster.put(`/schedules/${id}`, { cron: "0 5 1 1 *", job: { queue: id } }),
    read: async (id) => (await schedule(id)).cron,
    expected: "0 5 1 1 *",
  },
  "editing a schedule": {
    prepare: addSchedule,
    place: (id) => `schedules/${id}`,
    opens: "Edit…",
    fills: () => ({ Cron: "0 4 1 1 *" }),
    presses: "Save",
    meanwhile: (id) => cluster.put(`/schedules/${id}`, { cron: "0 5 1 1 *", job: { queue: id } }),
    read: async (id) => (await schedule(id)).cron,
    expected: "0 5 1 1 *",
  },
  "running a schedule": {
    prepare: addSchedule,
    place: (id) => `schedules/${id}`,
    presses: "Run now",
    read: counts,
    expected: { pending: 1 },
  },
  "pausing a schedule": {
    prepare: addSchedule,
    place: (id) => `schedules/${id}`,
    presses: "Pause",
    read: async (id) => (await schedule(id)).paused,
    expected: true,
  },
  "deleting a schedule": {
    prepare: addSchedule,
    place: (id) => `schedules/${id}`,
    opens: "Delete…",
    presses: "Delete the schedule",
    meanwhile: addSchedule,
    read: async (id) => (await schedule(id)).cron,
    expected: "0 3 1 1 *",
  },
};

/** Prepares an action up to its last press. Returns the page, and the part of it that has the button. */
async function openAction(t, { prepare, place, scope = (page) => page, opens, fills }, id) {
  await prepare(id);
  const page = await openPage(t, browser, `${cluster.page}#/${place(id)}`);
  if (!opens) return { page, part: scope(page, id) };

  await doubleClick(page, opens);
  if (fills) await fill(page, fills(id));
  return { page, part: page.getByRole("dialog") };
}

const outcomeOn = (page) => page.locator(".notices p, .trial").first();

for (const [name, action] of Object.entries(ACTIONS)) {
  const { presses, meanwhile, read, expected } = action;

  test(`${name} takes effect once after a double click`, async (t) => {
    const id = `double-${name.replaceAll(" ", "-")}`;
    const { page, part } = await openAction(t, action, id);
    let changes = 0;
    page.on("request", (request) => (changes += Number(request.method() !== "GET")));
    await doubleClick(part, presses);
    await outcomeOn(page).waitFor();
    await until("the request is sent", () => changes > 0);
    await page.locator("[aria-busy=true]").waitFor({ state: "detached" });

    await meanwhile?.(id);
    await until("it has taken effect", async () => (assert.deepEqual(await read(id), expected), true));
    assert.equal(changes, 1);
  });

  test(`${name} takes effect once after a lost response`, async (t) => {
    const id = `lost-${name.replaceAll(" ", "-")}`;
    const { page, part } = await openAction(t, action, id);
    await loseNextResponse(page);
    await press(part, presses);
    await see(page, "This may or may not have been applied");
    await page.locator("[aria-busy=true]").waitFor({ state: "detached" });

    await meanwhile?.(id);
    // A button without a dialog may be gone, because the page has loaded the new state.
    if (await button(part, presses).isVisible()) {
      const answered = page.waitForResponse((response) => response.request().method() !== "GET");
      await press(part, presses);
      assert.ok((await answered).ok());
    }
    assert.deepEqual(await read(id), expected);
  });
}

test("handing over the leadership takes effect once", async (t) => {
  const page = await openPage(t, browser, `${cluster.page}#/cluster`);
  for (const isLost of [false, true]) {
    const { leader_id, term } = await cluster.get("/status");
    const next = leader_id === "n2" ? "n3" : "n2";
    const card = page.locator(".node", { hasText: next });
    if (isLost) await loseNextResponse(page);
    await (isLost ? press : doubleClick)(card, "Make leader");
    await see(card, /Leader/);
    const status = await cluster.get("/status");
    assert.deepEqual([status.leader_id, status.term], [next, term + 1]);
  }
});
