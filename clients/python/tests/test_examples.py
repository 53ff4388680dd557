"""The programs under `examples/`, against a real server."""

import ast
import importlib
import statistics
import sys
import threading
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import quorate

EXAMPLES = Path(__file__).parents[3] / "examples"


@pytest.fixture
def example(server, monkeypatch):
    """Return an example as a module, which talks to the test's server."""
    monkeypatch.setenv("QUEUE_ADDR", server.address)

    def load(name):
        monkeypatch.syspath_prepend(str(EXAMPLES / name))
        return importlib.import_module(name)

    return load


@contextmanager
def running(*workers):
    """Run workers beside the test, until the block ends."""
    threads = [threading.Thread(target=worker.run) for worker in workers]
    with ExitStack() as stack:
        for worker, thread in zip(workers, threads, strict=True):
            thread.start()
            stack.callback(thread.join, 20)
            stack.callback(worker.stop)
        yield


def wait_for(client, workers):
    """Wait until so many workers wait for work."""
    until = time.monotonic() + 20
    while sum(worker.get("waiting", False) for worker in client.call("GET", "/workers")["workers"]) < workers:
        assert time.monotonic() < until
        time.sleep(0.01)


def test_the_best_peer_that_waits_gets_the_task(client, example):
    peers = example("peers")
    with running(peers.peer("attic", 90), peers.peer("laptop", 10)):
        wait_for(client, 2)
        took, by = [], []
        for number in range(50):
            begun = time.monotonic()
            by.append(client.add({"complexity": number}, queue="tasks", share="bob").result(20)["peer"])
            took.append(time.monotonic() - begun)
        print(f"a task takes {statistics.median(took) * 1000:.1f} ms; the best peer got {by.count('attic')} of {len(by)}")
        assert by.count("attic") > by.count("laptop")
        # A player who floods the queue does not hold up another.
        flood = client.add_all(({"complexity": number} for number in range(300)), queue="tasks", share="alice")
        assert peers.play("carol", 1).total() == 1
        assert len(client.wait_all(flood)) == 300


def test_games_go_to_machines_that_have_the_memory(client, example):
    gpus = example("gpus")
    with running(gpus.machine("h100", 80), gpus.machine("small", 16)):
        gpus.populate(client)
        jobs = client.wait_all([job["work_id"] for job in client.call("GET", "/work/list?queue=games")["items"]])
    by = {(job.result["game"], job.result["machine"]) for job in jobs}
    assert len(jobs) == 3 * gpus.AHEAD
    assert {game for game, machine in by if machine == "small"} <= {"hex8_2p"}
    assert {game for game, machine in by if machine == "h100"} >= {"hex8_4p", "square19_2p"}


def test_a_round_waits_for_no_dead_node_and_trusts_no_liar(example):
    training = example("training")
    # Of ten nodes, one is dead and one lies.
    nodes = [training.node(shard, lies=shard == 1) for shard in range(training.NODES - 1)]
    with running(*nodes, training.aggregator()):
        begun = time.monotonic()
        weights = training.train("run", 12)
        print(f"a round takes {(time.monotonic() - begun) / 12 * 1000:.0f} ms")
    assert weights == pytest.approx(training.TRUTH, abs=0.2)


def test_a_training_node_resumes_after_its_last_batch(client, example, monkeypatch):
    training = example("training")
    monkeypatch.setattr(training, "gradient_of_batch", lambda _: [4, 4, 4])
    added = client.add([0, 0, 0], queue="resumed-gradients")
    [job] = client.claim("resumed-gradients")
    job.checkpoint({"batch": training.BATCHES - 1, "sum": [0, 4, 8]})
    job.release()
    [job] = client.claim("resumed-gradients")
    job.complete(training.node(0)(job))
    assert added.result(20) == [1, 2, 3]


def test_four_prompts_go_to_four_devices(client, example):
    devices = example("devices")

    def serve(name, load):
        devices.serve(name, lambda: load, has_npu=name == "npu", prompts=1)

    loads = {"npu": 0.9, "idle": 0.1, "busy": 0.7, "busier": 0.8}
    threads = [threading.Thread(target=serve, args=it) for it in loads.items()]
    for thread in threads:
        thread.start()
    wait_for(client, 4)
    first = devices.ask(["a sunset"])[0]["device"]
    others = devices.ask(["the sea", "a hill", "a lake"])
    for thread in threads:
        thread.join(20)
    assert first == "npu"
    assert {answer["device"] for answer in others} == {"idle", "busy", "busier"}


def test_credits_are_spent_once_and_jobs_run_without_a_network(client, example):
    grid = example("grid")
    grid.signup(client, "alice")
    paid = {}

    def submit(number):
        paid[number] = grid.submit(client, "alice", f"job-{number}", f"print({number})")

    threads = [threading.Thread(target=submit, args=(number,)) for number in range(14)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(20)
    # Any of the threads may come too late.
    accepted = [number for number, is_paid in paid.items() if is_paid]
    assert len(accepted) == grid.CREDITS // grid.PRICE
    for job in client.claim(max=1000):
        assert not job.queue.startswith("account"), "only who names an account gets it"
        job.release()
    grid.signup(client, "bob")
    assert grid.submit(client, "bob", "network", "import socket; print(len(socket.if_nameindex()))")
    grid.submit(
        client, "bob", "token", "import os; print([name for name in os.environ if 'TOKEN' in name and 'QUEUE' in name])"
    )
    with running(grid.offer(4)):
        assert client.wait("token", 20).result == "[]\n"
        assert client.wait(f"job-{accepted[0]}", 20).result == f"{accepted[0]}\n"
        assert client.wait("network", 20).result == "1\n", "loopback alone"


def test_a_great_job_starts_while_small_ones_keep_coming(client, example):
    grid = example("grid")
    grid.open_grid(client)
    stop = threading.Event()

    def flood():
        while not stop.wait(0.02):
            client.add("small", queue="grid", needs={"cores": 1}, share="flood")

    worker = quorate.Worker(lambda _: time.sleep(0.2), "grid", capacity={"cores": 8}, concurrency=8)
    flooding = threading.Thread(target=flood)
    flooding.start()
    with running(worker):
        begun = time.monotonic()
        great = client.add("great", queue="grid", needs={"cores": 8}, share="flood")
        great.wait(20)
        print(f"a job for all cores was done after {time.monotonic() - begun:.1f} s")
        stop.set()
        flooding.join()
        client.call("POST", "/queues/grid/purge", {})


def test_each_example_says_how_it_is_used(example):
    for folder in sorted(path for path in EXAMPLES.iterdir() if path.is_dir()):
        if folder.name in ("django", "nestjs"):  # Applications of several files, not scripts.
            assert "curl " in (folder / "README.md").read_text()
            continue
        if folder.name == "webhook":  # A web server loads it, and it needs its secret for that.
            command, said = "uvicorn receiver:app", ast.get_docstring(ast.parse((folder / "receiver.py").read_text()))
        else:
            command, said = f"python {folder.name}.py", example(folder.name).__doc__
        assert command in (folder / "README.md").read_text()
        assert command in said
    assert sys.modules["grid"].PRICE
