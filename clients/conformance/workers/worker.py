"""The tasks of the conformance suite, with the Python client."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import quorate

app = quorate.App()


def _say(kind: str, *words: str) -> None:
    job = quorate.current_job()
    assert job is not None
    os.write(1, f"{' '.join([kind, job.id, *words])}\n".encode())


@contextmanager
def _running() -> Iterator[None]:
    _say("start")
    try:
        yield
    finally:
        _say("stop")


@app.task(type="echo", queue="first")
async def _echo(value: Any) -> Any:
    with _running():
        return value


async def _sleep(seconds: float, cleanup: float = 0) -> None:
    with _running():
        try:
            await asyncio.sleep(seconds)
        except asyncio.CancelledError:
            if cleanup:
                await asyncio.sleep(cleanup)
            raise


app.task(type="sleep", queue="first")(_sleep)
app.task(type="other", queue="second")(_sleep)


@app.task(type="fail", queue="first")
async def _fail(message: str) -> None:
    with _running():
        raise RuntimeError(message)


@app.task(type="big", queue="first")
async def _big(bytes: int) -> str:
    with _running():
        return "x" * bytes


@app.task(type="steps", queue="first", workflow=True)
def _steps(fails: bool = False, undoes: bool = False) -> Any:
    def run(name: str) -> None:
        _say("step", name)
        if name == "second" and fails:
            raise RuntimeError("on purpose")

    job = quorate.current_job()
    assert isinstance(job, quorate.Claimed)
    with _running():
        job.step("first", run, "first")
        try:
            job.options(max_attempts=1).step("second", run, "second")
        except quorate.StepFailed:
            if not undoes:
                raise
            job.step("undo", run, "undo")
        message = job.receive("go", ["go"])
        job.step("last", run, "last")
        return message.value


if __name__ == "__main__":
    app.run(concurrency=2)
