"""What functions raise and return, and how workers end."""

import asyncio
import multiprocessing
import os
import pickle
import signal
import subprocess
import sys
import threading
from concurrent.futures import Future

import pytest
from servers import until
from test_queue import running

import quorate
from quorate._failures import described


class Unspeakable(Exception):
    def __str__(self):
        raise RuntimeError("no words")


def fail_in_group():
    raise ExceptionGroup("unhandled errors in a TaskGroup", [KeyError("customer"), ValueError("amount")])


def cancel_a_part():
    part = Future()
    part.cancel()
    part.result()


#: What a function may do, and how the error of its job begins.
RAISES = {
    "exit": (lambda: sys.exit("nothing to do"), "SystemExit: nothing to do"),
    "iteration": (lambda: next(iter(())), "StopIteration"),
    "interrupt": (lambda: (_ for _ in ()).throw(KeyboardInterrupt()), "KeyboardInterrupt"),
    "cancelled": (cancel_a_part, "concurrent.futures._base.CancelledError"),
    "unspeakable": (lambda: (_ for _ in ()).throw(Unspeakable()), "test_worker.Unspeakable: <exception str() failed>"),
    "group": (fail_in_group, "KeyError: 'customer'\n"),
    "colours": (lambda: int("\x1b[31mred\x1b[0m \udce9"), "ValueError: invalid literal for int()"),
}
#: What a function may return, and how the reason for its omission begins.
RETURNS = {
    "nan": (lambda: {"loss": float("nan"), "model": "run-7.pt"}, "result['loss'] is NaN or infinite"),
    "set": (lambda: {1}, "result is a set, which isn't JSON. Return only JSON"),
    "keys": (lambda: [{1: 2}], "result[0] has a key of the type int"),
    "name": (lambda: "caf\udce9.txt", "result is a string that isn't valid Unicode"),
    "large": (lambda: "x" * (300 << 10), "it has 307202 bytes, and the limit is 262144"),
    "none": (lambda: None, ""),
}


def do(job):
    return (RAISES | RETURNS)[job.payload][0]()


async def do_async(job):
    if job.payload == "cancelled":
        part = asyncio.create_task(asyncio.sleep(9))
        part.cancel()
        await part
    return do(job)


class Callable:
    async def __call__(self, job):
        return await do_async(job)


# Situation: a function raises or returns anything. Claim: its worker lives, its job ends, and what was done isn't lost.
@pytest.mark.parametrize(
    "function", [do, do_async, Callable(), lambda job: do_async(job)], ids=["plain", "async", "call", "lambda"]
)
def test_whatever_a_function_does_the_job_ends(server, client, function, request):
    queue = f"ends-{request.node.callspec.id}"
    with running(quorate.Worker(function, queue, concurrency=2, client=quorate.AsyncClient(server.address))):
        jobs = {name: client.add(name, queue=queue, max_attempts=1) for name in (RAISES | RETURNS)}
        ended = {name: job.wait(20) for name, job in jobs.items()}
    # Python's own words for these in a coroutine.
    own = {"cancelled": "asyncio.exceptions.CancelledError", "iteration": "RuntimeError: coroutine raised StopIteration"}
    for name, (_, begins) in RAISES.items():
        wanted = begins if function is do else own.get(name, begins)
        assert "Caused by" not in ended[name].error or name == "iteration"
        assert (ended[name].state, ended[name].error[: len(wanted)]) == ("failed", wanted)
    assert "\x1b" not in ended["colours"].error
    for name, (_, reason) in RETURNS.items():
        assert (ended[name].state, ended[name].raw.get("result")) == ("completed", None)
        assert ended[name].result_omitted.startswith(reason) if reason else ended[name].result_omitted is None


def test_a_generator_is_no_function_for_jobs():
    with pytest.raises(TypeError, match="yield"):
        quorate.Worker(lambda _: (yield), "never")


def outer():
    try:
        {}["inner"]
    except KeyError as error:
        raise ValueError("outer") from error


def test_an_error_has_its_line_first_then_the_callers_frames_then_its_cause():
    with pytest.raises(ValueError, match="outer") as caught:
        outer()
    lines = described(caught.value).splitlines()
    assert lines[0] == "ValueError: outer"
    assert lines[1].endswith("in test_an_error_has_its_line_first_then_the_callers_frames_then_its_cause")
    assert "Caused by KeyError: 'inner'" in lines


def test_errors_and_clients_cross_to_other_processes(client):
    with pytest.raises(quorate.InvalidArgument) as caught:
        client.add(1, priority=1000)
    error = pickle.loads(pickle.dumps(caught.value))
    assert (type(error), str(error), error.details) == (quorate.InvalidArgument, str(caught.value), caught.value.details)
    job = client.add(queue="pickled")
    client.cancel(job.id)
    with pytest.raises(quorate.JobEnded) as ended:
        job.result(5)
    assert pickle.loads(pickle.dumps(ended.value)).job.id == job.id
    assert pickle.loads(pickle.dumps(client)).get(job.id).state == "cancelled"
    assert pickle.loads(pickle.dumps(quorate.Retry("busy", after=3))).after == 3


@pytest.fixture
def start(server, tmp_path):
    """Start programs with a worker, each told what its function does."""
    started = []

    def start(body, queue, more=""):
        text = f"""
import logging, multiprocessing, os, quorate, signal, time
signal.signal(signal.SIGINT, signal.default_int_handler)
logging.basicConfig(level=logging.INFO)
@quorate.worker({queue!r}{more})
def work(job):
    job.progress(os.getpid())
    {body}
if __name__ == "__main__":
    work.run()
"""
        program = tmp_path / f"{len(started)}.py"
        program.write_text(text)
        log = program.with_suffix(".log").open("wb")
        environment = os.environ | {"QUEUE_ADDR": server.address}
        started.append(subprocess.Popen([sys.executable, program], env=environment, stdout=log, stderr=log))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()


# Situation: a worker's process is killed while a helper that its job has forked lives on. Claim: the job is free at once, the
# attempt counts, and the lease of half a minute matters to nobody.
def test_a_killed_workers_job_goes_on_at_once(start, client):
    helper = "multiprocessing.get_context('fork').Process(target=time.sleep, args=[20]).start(); time.sleep(30)"
    killed = start(f"if job.attempt == 1: {helper}", "killed")
    job = client.add(queue="killed", lease=30)
    until(lambda: client.get(job.id).progress == killed.pid)
    killed.kill()
    again = until(lambda: (it := client.get(job.id)).state == "pending" and it)
    assert (again.attempt, "process ended" in again.error) == (1, True)
    start("return 'done'", "killed")
    assert job.wait(20).attempt == 2


def start_with_many_jobs(start, client, queue):
    """Return a worker that runs too many jobs to report them one by one, and those jobs."""
    process = start("time.sleep(60)", queue, ", concurrency=70")
    jobs = [client.add(queue=queue, lease=600) for _ in range(70)]
    until(lambda: all(client.get(job.id).progress for job in jobs))
    return process, jobs


def lost_attempts(client, jobs):
    until(lambda: all(client.get(job.id).state == "pending" for job in jobs))
    assert {client.get(job.id).attempt for job in jobs} == {1}
    return [client.get(job.id).raw["attempts"][-1] for job in jobs]


def test_the_servers_end_the_many_attempts_of_a_killed_worker(start, client):
    process, jobs = start_with_many_jobs(start, client, "many")
    process.kill()
    assert all("connection of its worker ended" in it["error"] for it in lost_attempts(client, jobs))


def test_many_attempts_are_reported_if_the_servers_dont_end_them(start, client):
    workers = [start_with_many_jobs(start, client, f"together-{number}") for number in range(3)]
    for process, _ in workers:
        process.kill()
    for _, jobs in workers:
        assert {it["end"] for it in lost_attempts(client, jobs)} == {"failed"}


def test_a_function_that_ends_the_process_ends_its_attempt(start, client):
    start("os._exit(3)", "exits")
    assert "process ended" in client.add(queue="exits", max_attempts=1, lease=30).wait(20).error


def test_a_job_that_keeps_crashing_its_worker_is_named(start, client):
    job = client.add(queue="poison", max_attempts=3, backoff={"initial": 0})
    for _ in range(3):
        assert start("os._exit(3)", "poison").wait(20) == 3
    assert job.wait(20).error.startswith("this job probably crashes its worker")


def test_a_dead_workers_cancelled_job_is_released(start, client):
    process = start("while not job.lost: time.sleep(0.01)\n    os._exit(3)", "dies")
    job = client.add(queue="dies", lease=600)
    follower = client.add(queue="follows", depends_on=[job], on_dependency_failure="run")
    until(lambda: client.get(job.id).progress)
    client.cancel(job.id)
    assert process.wait(20) == 3
    until(lambda: client.get(follower.id).state == "pending")


def test_a_job_with_one_attempt_fails_if_it_outlasts_the_drain(start, client, tmp_path):
    process = start("time.sleep(60)", "once", ", drain=0.2")
    job = client.add(queue="once", max_attempts=1)
    until(lambda: client.get(job.id).progress)
    process.terminate()
    assert process.wait(20) == 0
    assert "only attempt was interrupted" in job.wait(20).error
    assert "won't be retried" in (tmp_path / "0.log").read_text()


# Situation: Ctrl-C once, while a long job runs, and again. Claim: the worker ends, and the attempt doesn't count.
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, -signal.SIGINT), (signal.SIGTERM, 128 + signal.SIGTERM)])
def test_a_second_signal_ends_a_worker(start, client, number, code, tmp_path):
    queue = f"twice-{number}"
    process = start("time.sleep(30)", queue)
    job = client.add(queue=queue, lease=30)
    until(lambda: client.get(job.id).progress)
    process.send_signal(number)
    until(lambda: "again" in (tmp_path / "0.log").read_text())
    # Two within a fifth of a second count as one.
    until(lambda: process.send_signal(number) or process.poll() is not None)
    # After the second one, signals do again what they always do.
    assert process.returncode in (code, -number)
    until(lambda: (it := client.get(job.id)).state == "pending" and it.attempt == 0)


def test_a_worker_gives_back_what_outlasts_its_drain_time(start, client):
    process = start("time.sleep(60)", "outlasts", ", drain=0.2")
    job = client.add(queue="outlasts", lease=30)
    until(lambda: client.get(job.id).progress)
    process.terminate()
    assert process.wait(20) == 0
    until(lambda: (it := client.get(job.id)).state == "pending" and it.attempt == 0)


# Situation: a worker whose jobs are short gets a long one, and has prefetched others. Claim: another worker does those.
def test_a_long_job_keeps_no_short_ones_waiting(server, client):
    long_job_ends = threading.Event()

    def work(job):
        long_job_ends.wait(job.payload)

    address = quorate.AsyncClient(server.address)
    with running(quorate.Worker(work, "ahead", client=address)):
        client.wait_all(client.add_all([0] * 50, queue="ahead"))
        client.add_all([60, *[0] * 20], queue="ahead")
        until(lambda: client.count(queue="ahead", state=["claimed", "running"]))
        with running(quorate.Worker(work, "ahead", client=quorate.AsyncClient(server.address))):
            try:
                until(lambda: client.count(queue="ahead", state="completed") == 70)
            finally:
                long_job_ends.set()


def square(number):
    return number * number


def test_a_job_may_use_a_pool(server, client):
    def work(_):
        with multiprocessing.get_context("fork").Pool(2) as pool:
            return pool.map(square, range(4))

    with running(quorate.Worker(work, "pools", client=quorate.AsyncClient(server.address))):
        assert [it.result for it in client.wait_all(client.add_all(range(5), queue="pools"))] == [[0, 1, 4, 9]] * 5


# Situation: a block that works on a job raises, or ends. Claim: so does the job, and the error goes on.
def test_a_block_ends_its_job(client):
    # With the default backoff of a second, the job that fails could come again before the others.
    client.add_all(["fails", "works", "is left"], queue="blocks", backoff={"initial": 120})
    jobs = client.jobs("blocks")
    with pytest.raises(KeyError), (first := next(jobs)):
        raise KeyError("customer")
    with (second := next(jobs)):
        pass
    left = next(jobs)
    jobs.close()
    assert client.get(first.id).error.startswith("KeyError: 'customer'\n")
    assert client.get(second.id).state == "completed"
    given_back = until(lambda: (it := client.get(left.id)).state == "pending" and it)
    assert (given_back.attempt, given_back.error) == (1, "the program left the job before it had ended")


def test_a_wrong_address_is_named_at_once(server):
    for address in (f"{server.address}/a b", f"{server.address}?a", "http://127.0.0.1:http", "ftp://127.0.0.1"):
        with pytest.raises(ValueError, match="isn't the address"):
            quorate.Client(address)
    with pytest.raises(quorate.Unreachable, match="without a proxy, leave it out"):
        quorate.Client(f"{server.address}/queue").get("a")


def test_what_is_wrong_in_an_argument_is_named(client):
    nan = float("nan")
    wrong = [{"delay": nan}, {"lease": "5"}, {"run_at": "now"}, {"backoff": {"initial": nan}}, {"tags": {"a": "\udce9"}}]
    for options in wrong:
        with pytest.raises(ValueError, match=next(iter(options))):
            client.add(1, **options)
    with pytest.raises(ValueError, match=r"payload\.a\.1"):
        client.add({"a": [0, nan]})
    for name in ("a\r\nDELETE /queues/mail HTTP/1.1\r\n", "a b", "a?wait_ms=1", "ä"):
        with pytest.raises(quorate.InvalidArgument, match=r"^`id` must"):
            client.get(name)
        with pytest.raises(ValueError, match="isn't a call"):
            client.call("GET", f"/work/get/{name}" if "?" not in name else name)
