"""Prefetching fails no job, and a time limit frees its slot."""

import asyncio
import os
import select
import subprocess
import sys
import threading
import time
from functools import partial
from itertools import takewhile

import pytest
from servers import until
from test_queue import running

import quorate
from quorate._shared_memory import SharedRunStates

TASKS = """
import os, signal, sys, time, quorate
signal.alarm(100)  # No test waits for its output for ever.
app, queue = quorate.App(), sys.argv[1]

@app.task(queue=queue)
async def do(what: str) -> None:
    print(quorate.current_job().id, flush=True)
    if what != "nothing":
        os._exit(1) if what == "crash" else time.sleep(120)

app.run(concurrency=int(sys.argv[2]))
"""


@pytest.fixture
def queue(request):
    return "".join(it for it in request.node.name if it.isalnum())


@pytest.fixture
def start(server, queue):
    started = []

    def start(concurrency=1):
        command, environment = [sys.executable, "-c", TASKS, queue, str(concurrency)], {"QUEUE_ADDR": server.address}
        started.append(subprocess.Popen(command, env=os.environ | environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.communicate()


def add(client, queue, whats, **options):
    return client.add_all([{"what": it} for it in whats], queue=queue, type="do", **options)


def add_until_begun(add_one, has_begun, client):
    """Add jobs until one begins. A job's own limit counts from its claim, so a stall can end it before that."""
    jobs = [add_one()]
    until(lambda: has_begun() or (client.get(jobs[-1].id).state == "failed" and jobs.append(add_one())), 60)


def listed(client, queue):
    return client.call("GET", f"/work/list?queue={queue}&limit=1000")["items"]


# Situation: a job ends or blocks its worker, which has prefetched others, and has a claim under way. Claim: they are all
# requeued long before their leases end, and only the attempt of the job that began counts.
@pytest.mark.parametrize("what", ["crash", "block"])
def test_jobs_that_have_not_begun_go_back_uncounted(start, client, queue, what):
    jobs = add(client, queue, ["nothing"] * 30 + [what] + ["nothing"] * 30, lease=600)
    lines = (line.strip().decode() for line in start(concurrency=4).stdout)
    begun = {jobs[30].id, *takewhile(lambda it: it != jobs[30].id, lines)}
    # A claim that waits gets these, and nobody reads its response.
    add(client, queue, ["nothing"] * 3, lease=600)
    until(
        lambda: {(it["state"], it["attempt"]) for it in listed(client, queue) if it["work_id"] not in begun} == {("pending", 0)}
    )
    until(lambda: (it := client.get(jobs[30].id)).attempt == 1 and (it.state == "pending") == (what == "crash"))


def test_jobs_on_their_last_attempt_never_wait_in_a_worker(server, client, queue):
    client.add_all(range(30), queue=queue, max_attempts=3)
    client.add_all(range(20), queue=queue, max_attempts=1)
    holder, held = quorate.AsyncClient(server.address), []

    async def work(job):
        [run] = worker._runs
        held.append((job.job.max_attempts, sum(it.job.max_attempts == 1 for it in run._ready)))

    with running(worker := quorate.Worker(work, queue, client=holder)):
        until(lambda: client.count(queue=queue, state="completed") == 50)
    assert sorted(held) == [(1, 0)] * 20 + [(3, 0)] * 30


def test_a_job_that_went_back_does_not_begin_as_well(server, client, queue):
    jobs, begun = client.add_all(range(3), queue=queue, max_attempts=1), []

    async def work(job):
        begun.append(job.id)
        if len(begun) == 1:
            # It blocks the event loop, so the other two have slots, but can't begin.
            until(lambda: client.count(queue=queue, state="pending") == 2)

    with running(quorate.Worker(work, queue, concurrency=3, client=quorate.AsyncClient(server.address))):
        assert [job.wait(30).state for job in jobs] == ["completed"] * 3
    assert sorted(begun) == sorted(job.id for job in jobs)


def test_a_claim_that_the_heartbeat_process_may_have_taken_stays_late():
    claim, now = SharedRunStates.create().claims[0], time.monotonic()
    claim.open(b"{}", now - 1)
    assert (claim.abandoned(0, now), claim.abandoned(0, now - 2)) == (b"{}", None)
    claim.renew(now + 600)
    assert (claim.close(), claim.abandoned(0, now + 600)) == (False, None)
    claim.open(b"{}", now + 600)
    assert claim.close()


# Situation: functions outlast the limit of their job, or of their task, and take no notice. Claim: the attempts count, and
# other jobs get the slots. A job's longer limit wins.
def test_a_time_limit_frees_the_slot(server, client, queue, caplog):
    app, is_over = quorate.App(server.address), threading.Event()
    task, begun, all_slots = app.task(queue=queue, run_max=1, max_attempts=1), {}, threading.Barrier(4)

    @task
    def hang(name: str) -> None:
        begun[name] = quorate.current_job().id
        is_over.wait(120)

    @task
    async def resist(name: str) -> None:
        begun[name] = quorate.current_job().id
        while not is_over.is_set():
            try:  # noqa: SIM105
                await asyncio.sleep(0.05)
            except asyncio.CancelledError:
                pass

    @task
    def outlast() -> None:
        all_slots.wait(60)

    # Another language knows nothing of the task's limit.
    hung = {"own": ("hang", {"run_max": 2}), "async": ("resist", {"run_max": 2}), "task's": ("hang", {})}
    with running(app.worker(concurrency=4)):
        try:
            longer = outlast.options(run_max=600).add()
            for name, (kind, options) in hung.items():
                add_one = partial(client.add, {"name": name}, queue=queue, type=kind, max_attempts=1, **options)
                add_until_begun(add_one, partial(begun.get, name), client)
            later = [outlast.options(run_max=600).add() for _ in range(3)]
            assert {job.wait(60).state for job in [longer, *later]} == {"completed"}
        finally:
            is_over.set()
    for job in [client.wait(it, 20) for it in begun.values()]:
        assert (job.state, job.attempt, "time limit" in job.error) == ("failed", 1, True)
        assert f"{job.id} exceeded its run_max and is still running; freeing its slot" in caplog.text


def test_a_tasks_limit_holds_in_a_process_that_may_not_read_jobs(server, client, queue, caplog):
    app = quorate.App(server.address, access_token=server.new_token("limited", "claim"))

    @app.task(queue=queue, run_max=0.1)
    async def hang() -> None:
        await asyncio.sleep(60)

    job, worker = client.add(queue=queue, type="hang", max_attempts=1), app.worker()
    with running(worker):
        assert "`run_max` of its task" in job.wait(50).error
    assert ") exceeded its run_max" in caplog.text


def test_a_worker_in_a_notebook_never_ends_its_process(monkeypatch):
    app, owns = quorate.App("127.0.0.1:1"), []
    app.task(type="nothing")(lambda: None)
    monkeypatch.setattr("quorate._task_schedules.set_schedules", lambda *_: None)
    monkeypatch.setattr(quorate.app, "log_to_terminal", lambda _: None)
    monkeypatch.setattr(quorate.Worker, "run", lambda worker: owns.append(worker._owns_process))

    async def cell():
        app.run()

    asyncio.run(cell())
    assert owns == [False]


def test_a_function_that_blocks_the_loop_beyond_its_limit_ends_the_worker(start, client, queue):
    worker = start()
    add_one = partial(client.add, {"what": "block"}, queue=queue, type="do", run_max=1, max_attempts=1)
    add_until_begun(add_one, lambda: select.select([worker.stdout], [], [], 0)[0], client)
    job, said = (it.decode().strip() for it in worker.communicate(timeout=60))
    assert f"job {job} exceeded its run_max and blocks its worker" in said
    assert (worker.returncode, client.wait(job, 20).state) == (-9, "failed")
