"""Peers render for players: of the peers that wait, the best gets the task, and players take turns.

python peers.py peer NAME RANK       has this machine render
python peers.py play PLAYER TASKS    has tasks rendered, and says by whom
"""

import sys
from collections import Counter

import quorate


def peer(name: str, rank: int) -> quorate.Worker:
    """Return a peer that gets a task before those of a lower rank."""

    @quorate.worker("tasks", rank=rank, lease=1, client=quorate.AsyncClient(node_id=name))
    def render(job: quorate.Claimed) -> dict[str, object]:
        return {"peer": name, "pixels": job.payload["complexity"] ** 2}

    return render


def play(player: str, tasks: int) -> Counter[str]:
    """Have tasks rendered, and return how many each peer did."""
    with quorate.Client() as queue:
        scenes = ({"payload": {"complexity": number}, "queue": "tasks", "share": player} for number in range(tasks))
        return Counter(result["peer"] for result in queue.start_batch(scenes).results())


if __name__ == "__main__":
    role, name, number = sys.argv[1:]
    if role == "peer":
        peer(name, int(number)).run()
    else:
        print(dict(play(name, int(number))))
