"""Failures reach the log, and stored errors keep the line that raised."""

import asyncio
import logging

import pytest
from servers import until
from test_examples import running

import quorate
from quorate._failures import described


def test_only_a_final_failure_is_an_error(server, caplog, monkeypatch):
    app = quorate.App(server.address)
    monkeypatch.setattr(logging.getLogger("quorate"), "disabled", True)
    kinds = {"raise": ValueError, "retry": quorate.Retry, "refuse": quorate.Refuse, "fail": quorate.Retry, "hang": TimeoutError}

    @app.task(queue="final", max_attempts=2, backoff={"initial": 0})
    async def charge(how):
        if how == "fail":
            return await quorate.current_job().fail("no card")
        await asyncio.sleep(60 if how == "hang" else 0)
        raise kinds[how]("no card")

    def errors():
        return [(it.job_id, it.job_type, it.job_attempt, it.exc_info[0]) for it in caplog.records if it.exc_info]

    expected = set()
    with running(app.worker()):
        for how, kind in kinds.items():
            job = (charge.options(run_max=1, max_attempts=1) if how == "hang" else charge).add(how).wait(60)
            expected.add((job.id, "charge", job.attempt, kind))
        until(lambda: set(errors()) == expected)
    assert [it.levelname for it in caplog.records if it.exc_info] == ["ERROR"] * len(kinds)


@pytest.mark.parametrize("causes", [0, 3, 30])
def test_a_stored_error_keeps_the_innermost_frame(causes):
    def culprit():
        raise KeyError("total")

    def deep(depth, then):
        return deep(depth - 1, then) if depth else then()

    def wrap(count):
        try:
            deep(25, (lambda: wrap(count - 1)) if count else culprit)
        except Exception as error:
            raise ExceptionGroup("x" * 5000, [ValueError()]) from error

    with pytest.raises(ExceptionGroup) as raised:
        wrap(causes)
    text = described(raised.value)
    assert text.endswith('raise KeyError("total")')
    assert "frames omitted" in text
    assert len(text) <= 8000
