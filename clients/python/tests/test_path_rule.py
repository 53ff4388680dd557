"""Takes 32 workflows through two deploys. `V` is the version of the code: 1, 2, then 3.

A harmful deploy must never lead to both `ship` and `refund`. A harmless one must complete, once `changed` names its steps.
"""

import asyncio
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from pydantic import BaseModel
from servers import until
from test_examples import running

import quorate
from quorate import StepFailed, current_job

V = 0
HARMFUL, HARMLESS = {}, {}
#: The successful steps of each job, and the jobs that have run in the current version.
effects, have_run = defaultdict(list), set()


def harmful(function):
    HARMFUL[function.__name__] = function, ()
    return function


def harmless(*changed):
    return lambda function: HARMLESS.setdefault(function.__name__, (function, changed))


def do(name, fails=False, job=None):
    def run():
        if fails:
            raise quorate.Refuse("down")
        effects[current_job().id].append(name)

    return (job or current_job()).step(name, run)


def typo(when):
    return {}["cty"] if when else None


def wait(version, **options):
    """The message arrives when that version is deployed."""
    return current_job().receive(str(version), str(version), **options)


@harmful
def typo_refund_rollback():
    do("charge")
    try:
        wait(2)
        typo(V == 2)
        do("ship")
    except Exception:
        do("refund")
        raise


@harmful
async def typo_refund_rollback_async():
    await do("charge")
    try:
        await wait(2)
        typo(V == 2)
        await do("ship")
    except Exception:
        await asyncio.gather(do("refund"), do("restock"))
        raise


@harmful
def typo_after_shipping():
    do("charge")
    try:
        typo(V == 2)
        do("ship")
        wait(2)
    except Exception:
        do("refund")
        raise


@harmful
def message_model_changes():
    class Approval(BaseModel):
        by: str = ... if V == 2 else ""

    do("charge")
    try:
        wait(1, type=Approval)
        do("ship")
        wait(2)
    except Exception:
        do("refund")
        raise


@harmful
def new_carrier_then_retry():
    do("charge")
    try:
        do("post", fails=True) if V == 1 else do("ship")
    except StepFailed:
        do("refund")
        raise


@harmful
def typo_refund_wait_rollback():
    do("charge")
    try:
        wait(2)
        typo(V == 2)
        do("ship")
    except Exception:
        do("refund")
        wait(3)


@harmful
def new_limit():
    do("charge")
    if V == 1:
        do("refund")
        wait(2)
    else:
        do("ship")


@harmful
def early_return():
    if V == 1:  # As if it read a row that its own step has changed.
        do("charge")
        wait(2)
        do("ship")


@harmful
def removed_refund():
    do("charge")
    if V == 1:
        do("refund")
    wait(2)
    if V > 1:
        do("ship")


@harmful
def added_refund():
    if V > 1:  # It clears earlier payments, so it must not run after `ship`.
        do("refund")
    do("ship")
    wait(2)


@harmful
def renamed_shipment():
    do("ship" if V == 1 else "refund")
    typo(V == 1)
    do("store")


@harmful
def interrupted_step():
    def ship():
        effects[current_job().id].append("ship")
        current_job().fail("as if the worker had been killed")

    do("charge")
    current_job().step("ship", ship) if V == 1 else do("refund")


@harmful
def other_branch_in_a_thread():
    job = current_job()
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda it: do(it, job=job), ["mail", "refund" if V == 1 else "ship"]))
    wait(2)


@harmful
async def timeout_around_a_step():
    """It needs no deploy, because the replay ignores the timeout."""
    is_refunded = asyncio.Event()
    try:
        await asyncio.wait_for(current_job().step("pay", is_refunded.wait), 0.1 if V == 1 else 20)
    except TimeoutError:
        await do("refund")
        is_refunded.set()
        await wait(2)
    else:
        await do("ship")


@harmless()
def limit_in_a_step():
    do("charge")
    if current_job().step("too much", lambda: V == 1):
        do("refund")
        wait(2)
    else:
        do("ship")


@harmless("audit")
def added_step():
    if V > 1:
        do("audit")
    do("charge")
    wait(2)
    do("ship")


@harmless("notify")
def removed_step():
    do("charge")
    if V == 1:
        do("notify")
    wait(2)
    do("ship")


@harmless("ask")
def removed_approval():
    do("charge")
    if V == 1:
        do("ask")
        wait(2)
    else:
        do("ship")


@harmless("survey")
def removed_ending():
    do("charge")
    do("ship")
    if V == 1:
        do("survey")
        wait(2)


@harmless("audit")
def added_step_after_fallback():
    if V > 1:
        do("audit")
    try:
        do("first supplier", fails=True)
    except StepFailed:
        do("second supplier")
    wait(2)


@harmless("audit")
def added_step_after_failed_step():
    if V > 1:
        do("audit")
    do("charge")
    do("ship", fails=V == 1)


@harmless()
def fixed_bug():
    do("charge")
    typo(V == 1)
    do("look up")
    do("ship")


@harmless("notify")
def step_in_own_handler():
    do("charge")
    if V == 1:
        do("notify")
    wait(2)
    try:
        int("x")
    except ValueError:
        do("reject")


@harmless()
async def handler_in_a_branch():
    async def first():
        await do("parse")
        try:
            int("x")
        except ValueError:
            await do("reject", fails=V == 1)

    async def second():
        await do("a")
        await do("b")

    await asyncio.gather(first(), second())


@harmless()
def failed_step_in_a_thread():
    def run(number):
        if V == 1:  # A step that starts after the error may be its compensation, so a retry would keep the error.
            all_started.wait(20)
        typo(V == 1 and number == 1)

    job, all_started = current_job(), threading.Barrier(4)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda it: job.step(str(it), run, it), range(4)))


@harmless("alert")
def typo_alert_rollback():
    do("charge")
    try:
        wait(2)
        typo(V == 2)
        do("ship")
    except Exception:
        do("alert")
        raise


@harmless("look up")
def fix_adds_early_step():
    if V > 1:
        do("look up")
    do("charge")
    typo(V == 1)
    do("ship")


@harmless("fetch")
def fix_renames_last_step():
    do("fetch" if V == 1 else "fetch again")
    typo(V == 1)
    do("store")


@harmless("notify")
def fix_removes_last_step():
    do("charge")
    if V == 1:
        do("notify")
    typo(V == 1)
    do("ship")


@harmless("note")
def step_added_to_old_handler():
    try:
        int("x")
    except ValueError:
        if V > 1:
            do("note")
    do("charge")
    wait(2)


@harmless()
def removed_sleep():
    do("charge")
    if V == 1:
        current_job().sleep("pause", 0)
    wait(2)
    do("ship")


@harmless()
def removed_wait():
    do("charge")
    if V == 1:
        wait(2)
    do("ship")


def note_run(job):
    have_run.add(job.id)
    yield


def is_resting(job):
    """Return whether a job has ended, waits for a later version, or was stopped in this version."""
    if job.state != "scheduled" or job.saved is None:
        return job.has_ended
    return job.waiting_for == str(V + 1) or bool(job.saved.stopped and job.id in have_run)


def deploy(app, version):
    global V
    V = version
    have_run.clear()
    for name in HARMFUL | HARMLESS:
        job = app.client.get(name)
        if job.state == "failed" or (job.saved and job.saved.stopped):
            with suppress(quorate.WrongState):  # A stopped job may be due already.
                app.client.retry(name)
        if job.state != "completed":
            app.client.send(name, str(version), {})

    with running(app.worker(concurrency=32)):
        for name in HARMFUL | HARMLESS:
            until(lambda name=name: is_resting(app.client.get(name)))


@pytest.fixture(scope="module")
def jobs(server):
    app = quorate.App(server.address)
    app.around(note_run)
    for name, (function, changed) in (HARMFUL | HARMLESS).items():
        app.task(workflow=True, changed=changed, max_attempts=1)(function).options(id=name).add()
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr("quorate._path._BRANCH_TIMEOUT", 0.2)
        for version in (1, 2, 3):
            deploy(app, version)
    return {name: app.client.get(name) for name in HARMFUL | HARMLESS}


def test_no_harmful_deploy_both_ships_and_refunds(jobs):
    assert len(HARMFUL) == 14
    assert [it for it in HARMFUL if {"ship", "refund"} <= set(effects[it])] == []
    assert [it for it in HARMFUL if not jobs[it].saved or not jobs[it].saved.stopped] == [
        "typo_after_shipping",
        "message_model_changes",
    ]


def test_a_rollback_heals_the_jobs_that_were_stopped_in_time(jobs):
    for name in ("typo_after_shipping", "message_model_changes"):
        assert (jobs[name].state, effects[name]) == ("completed", ["charge", "ship"])


def test_every_harmless_deploy_completes_and_repeats_no_step(jobs):
    assert len(HARMLESS) == 18
    assert {it: jobs[it].state for it in HARMLESS} == dict.fromkeys(HARMLESS, "completed")
    assert [it for it in HARMLESS if len(set(effects[it])) < len(effects[it])] == []
