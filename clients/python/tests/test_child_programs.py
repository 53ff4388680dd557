"""Six programs with child jobs, as users write them. Each worker has one slot, which a waiting parent must not hold."""

import asyncio
import os
import subprocess
from dataclasses import dataclass
from itertools import product

import pytest
from servers import program
from test_examples import running
from test_resume import app, queue, task, working
from test_workflows import workflow

import quorate

__all__ = ["app", "queue", "task", "workflow", "working"]


@dataclass
class Score:
    loss: float
    model: str


def test_a_parameter_sweep_picks_the_best_result(task, workflow, working):
    @task
    def train(rate: float, depth: int) -> Score:
        return Score(abs(rate - 0.1) + abs(depth - 7), f"model-{rate}-{depth}")

    @workflow
    def sweep(rates: list[float], depths: list[int]) -> dict:
        grid = list(product(rates, depths))
        trials = quorate.current_job().gather("train", [train.job(*it) for it in grid])
        best, score = min(zip(grid, trials.results(), strict=True), key=lambda it: it[1].loss)
        return {"parameters": list(best), "model": score.model}

    with working():
        best = sweep.add([0.01, 0.1, 1.0], list(range(1, 11))).result(30)
    assert best == {"parameters": [0.1, 7], "model": "model-0.1-7"}


def test_rendered_frames_are_joined_in_order(task, workflow, working):
    @task
    def count_frames(scene: str) -> int:
        return len(scene) * 10

    @task
    async def render(scene: str, frame: int) -> bytes:
        return f"{scene}{frame};".encode()

    @task
    def join(frames: list[bytes]) -> str:
        return b"".join(frames).decode()

    @workflow
    async def film(scene: str) -> str:
        job = quorate.current_job()
        count, title = await asyncio.gather(job.call("count", count_frames, scene), job.step("title", scene.upper))
        # Later frames have a higher priority, so they finish first.
        frames = await job.gather("render", (render.options(priority=it).job(scene, it) for it in range(count)))
        return f"{title}: " + await job.call("join", join, [it async for it in frames.results()])

    with working():
        assert film.add("sea").result(30) == "SEA: " + "".join(f"sea{it};" for it in range(30))


def test_a_recursive_crawl_counts_its_pages(workflow, working):
    fetched = []

    def links_of(url: str) -> list[str]:
        fetched.append(url)
        return [f"{url}/{it}" for it in "ab"] if url.count("/") < 3 else []

    @workflow
    def crawl(url: str) -> int:
        job = quorate.current_job()
        links = job.step("fetch", links_of, url)
        return 1 + sum(job.gather("links", [crawl.job(it) for it in links]).results())

    with working():
        assert crawl.add("site").result(30) == 15
    assert len(fetched) == len(set(fetched)) == 15


def test_a_shell_command_on_a_gpu_queue_is_a_child(app, server, workflow, queue):
    @workflow
    def caption(image: str) -> str:
        child = {"queue": f"{queue}-gpu", "payload": {"image": image}, "needs": {"vram_gb": 24}}
        return quorate.current_job().call("detect", child)["label"]

    script = """sed 's/"image"/"label"/; s/[.]png//'"""
    command = [program(), "worker", f"{queue}-gpu", "--capacity", "vram_gb=80", "--", "sh", "-c", script]
    with subprocess.Popen(command, env=os.environ | {"QUEUE_ADDR": server.address}) as gpu, running(app.worker()):
        try:
            assert caption.add("cat.png").result(30) == "cat"
        finally:
            gpu.kill()


def test_a_parent_compensates_its_failed_child(task, workflow, working):
    ledger = []

    @task
    def ship(order: int) -> str:
        ledger.append("ship")
        raise ConnectionError(f"the carrier rejects order {order}")

    @workflow
    def purchase(order: int) -> str:
        job = quorate.current_job()
        job.step("charge", ledger.append, "charge")
        try:
            return job.call("ship", ship, order)
        except quorate.ChildFailed as error:
            job.step("refund", ledger.append, "refund")
            return f"refunded after {error.message.splitlines()[0]}"

    with working():
        assert purchase.add(7).result(30) == "refunded after ConnectionError: the carrier rejects order 7"
    assert ledger == ["charge", "ship", "ship", "ship", "refund"]


@pytest.mark.parametrize("as_batch", [False, True])
def test_a_nightly_import_reports_its_failures(app, queue, task, workflow, working, as_batch):
    rows = ["1", "two", "3", "4", "five"]

    @task
    def import_row(row: str) -> int:
        if not row.isdigit():
            raise quorate.Refuse(f"{row} is no number")
        return int(row)

    def summary(done) -> str:
        failures = "; ".join(f"row {it.index}: {it.error}" for it in done.outcomes("failed"))
        return f"{done.counts().completed} imported; {failures}"

    @workflow
    def nightly() -> str:
        job = quorate.current_job()
        done = job.gather("rows", map(import_row.job, job.step("read", list, rows)), allow_failures=True)
        return job.step("report", summary, done)

    @task
    def report(batch_id: str) -> str:
        return summary(app.client.batch(batch_id))

    with working():
        if as_batch:
            batch = app.client.start_batch(map(import_row.job, rows), id=f"{queue}-import")
            ended = report.options(id=f"{batch.id}-report", depends_on=[batch], on_dependency_failure="run").add(batch.id)
        else:
            ended = nightly.add()
        assert ended.result(30) == "3 imported; row 1: two is no number; row 4: five is no number"
