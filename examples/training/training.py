"""Training on ten nodes: a round ends when nine have answered, and one that lies does no harm.

python training.py node SHARD       trains on its part of the data
python training.py aggregate        joins what the nodes found, round after round
python training.py start ROUNDS     begins, and prints the weights at the end
"""

import random
import sys
from statistics import median
from typing import Any

import quorate

NODES, ENOUGH, BATCHES, RATE = 10, 9, 4, 0.5
#: What the data of all nodes say, about.
TRUTH = [3.0, -1.0, 2.0]


def jobs_of(run: str, left: int, weights: list[float]) -> list[dict[str, Any]]:
    """Return the jobs of a round: a gradient of each node, and then the aggregate."""
    gradients = [f"{run}-{left}-{shard}" for shard in range(NODES)]
    work = [
        {"id": name, "payload": weights, "queue": "gradients", "needs": {"shard": str(shard)}, "expires_in": 60}
        for shard, name in enumerate(gradients)
    ]
    payload = {"run": run, "left": left, "weights": weights}
    joined = {"id": f"{run}-{left}", "payload": payload, "queue": "aggregates"}
    return [*work, joined | {"depends_on": gradients, "depends_min": ENOUGH}]


def gradient_of_batch(weights: list[float]) -> list[float]:
    """Return the gradient for one batch of data. In a real model, this takes most of the time."""
    return [weight - truth + random.gauss(0, 0.2) for weight, truth in zip(weights, TRUTH, strict=True)]


def node(shard: int, *, lies: bool = False) -> quorate.Worker:
    """Return a node that has one part of the data. Its replacement continues after the last finished batch."""

    @quorate.worker("gradients", capacity={"shard": str(shard)})
    def gradient(job: quorate.Claimed) -> list[float]:
        at = job.last_checkpoint() or {"batch": 0, "sum": [0.0] * len(TRUTH)}
        for batch in range(at["batch"], BATCHES):
            pairs = zip(at["sum"], gradient_of_batch(job.payload), strict=True)
            job.checkpoint(at := {"batch": batch + 1, "sum": [sum(it) for it in pairs]})
        found = [it / BATCHES for it in at["sum"]]
        return [-20 * it for it in found] if lies else found

    return gradient


def aggregator() -> quorate.Worker:
    """Return the worker that takes a step by the median of what the nodes found, which no single one can move far."""

    @quorate.worker("aggregates", dependencies=True)
    def step(job: quorate.Claimed) -> None:
        run, left, weights = job.payload["run"], job.payload["left"] - 1, job.payload["weights"]
        found = zip(*(node.result for node in job.dependencies if node.state == "completed"), strict=True)
        weights = [weight - RATE * median(it) for weight, it in zip(weights, found, strict=True)]
        job.complete(weights, then=jobs_of(run, left, weights) if left else [])

    return step


def train(run: str, rounds: int) -> list[float]:
    """Train for so many rounds, and return the weights."""
    with quorate.Client() as queue:
        for job in jobs_of(run, rounds, [0.0] * len(TRUTH)):
            queue.add(**job)
        ended = [queue.wait(f"{run}-{left}") for left in range(rounds, 0, -1)]
        return list(ended[-1].result)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["node", shard]:
            node(int(shard)).run()
        case ["aggregate"]:
            aggregator().run()
        case ["start", rounds]:
            print(train(f"run-{random.randrange(10**9)}", int(rounds)))
