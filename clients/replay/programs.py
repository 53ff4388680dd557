"""Generates programs as JSON trees. Every node evaluates to a word, or raises a step's or a child's error."""

from collections.abc import Iterator
from random import Random
from typing import Any

Node = dict[str, Any]
TOPICS = ["a", "b"]
#: The operators that add a child set. A node's name starts with its operator.
SETS = ("call", "gather")
#: The attempt limit of jobs, and so the default of their steps. It is low, so that steps reach it.
ATTEMPTS = 3
#: The server's default. A queue's maximum age applies only to jobs without their own limit.
DEFAULT_ATTEMPTS = 25


def node(op: str, *children: Node, **fields: Any) -> Node:
    """Return a node of a program."""
    return {"op": op, "children": children, **fields}


def walk(program: Node) -> Iterator[Node]:
    """Yield all nodes of a program."""
    yield program
    for child in program["children"]:
        yield from walk(child)


def is_sequential(program: Node) -> bool:
    """Return whether a program makes one call at a time."""
    return not any(it["op"] in ("all", "race") for it in walk(program))


class Generator:
    """Generates one program from a seed."""

    def __init__(self, seed: int, *, has_races: bool = False) -> None:
        self._random, self._has_races = Random(seed), has_races
        self._names, self._may_wait = 0, True

    def program(self) -> Node:
        """Return a program."""
        random = self._random
        parts = [self._tree(random.randint(1, 3)) for _ in range(random.randint(1, 2))]
        parts.insert(random.randint(0, len(parts)), self._step())
        if random.random() < 0.2:  # An error outside steps, once.
            parts.insert(random.randint(1, len(parts)), node("glitch"))
        if random.random() < 0.2:  # A deployment removes this step after its first call, and declares it as changed.
            parts.insert(int(is_sequential(parts[0])), node("removed", node("step", name="removed", attempts=None)))
        if random.random() < 0.2:
            parts.append(node("restart"))
        if self._may_wait and random.random() < 0.3:
            parts.append(node("receive", name="closing", topics=TOPICS, ms=20, close=True))
        return node("sequence", *parts)

    def _name(self, op: str) -> str:
        self._names += 1
        return f"{op}{self._names}"

    def _step(self) -> Node:
        return node("step", name=self._name("step"), attempts=self._random.choice([1, 2, None]))

    def _wait(self) -> Node:
        random = self._random
        op = random.choice(["sleep", "wait", "receive", "receive"])
        if op == "wait":  # It has no timeout. The proxy sends its message once the job waits.
            name = self._name(op)
            return node("receive", name=name, ms=None, topics=[name], close=False)
        ms = random.choice([0, 20, 100])
        return node(op, name=self._name(op), ms=ms, topics=random.sample(TOPICS, random.randint(1, 2)), close=False)

    def _set(self) -> Node:
        random = self._random
        if random.random() < 0.4:
            return node("call", name=self._name("call"), size=1, ms=None, allows_failures=False)
        size, ms = random.choice([0, 2, 3, 5]), random.choice([None, None, None, 100])
        return node("gather", name=self._name("gather"), size=size, ms=ms, allows_failures=random.random() < 0.4)

    def _tree(self, depth: int) -> Node:
        random = self._random
        if depth == 0 or random.random() < 0.15:
            if self._may_wait and random.random() < 0.2:
                return self._set()
            return self._wait() if self._may_wait and random.random() < 0.3 else self._step()
        op = random.choice(["sequence", "if", "try", "try", "all", "all"] + ["race"] * 2 * self._has_races)
        children = []
        for _ in range(3 if op == "if" else 2):
            children.append(child := self._tree(depth - 1))
            # Concurrent waits and sets are misuse, and a branch can outlive its `all` or `race`.
            if op in ("all", "race") and any("ms" in it for it in walk(child)):
                self._may_wait = False
        return node(op, *children, rethrows=random.random() < 0.3, cancels=random.random() < 0.5)


def for_shell(program: Node) -> str:
    """Return a line per node: a call with its arguments, or an operator with the line numbers of its children."""
    numbers = {id(it): number for number, it in enumerate(walk(program))}

    def line(it: Node) -> str:
        match it["op"]:
            case "step":
                return f"step {it['name']}" + (f" --max-attempts {it['attempts']}" if it["attempts"] else "")
            case "sleep":
                return f"sleep {it['name']} {it['ms']}ms"
            case "call" | "gather":
                limit = f" --max {it['ms']}ms" if it["ms"] else ""
                return f"gather {it['name']} {it['size']} {'allows' if it['allows_failures'] else 'raises'}{limit}"
            case "receive":
                limit = "" if it["ms"] is None else f" --max {it['ms']}ms"
                return f"receive {it['name']}{limit} --topic {' --topic '.join(it['topics'])}" + " --close" * bool(it["close"])
        children = " ".join(str(numbers[id(child)]) for child in it["children"])
        if it["op"] == "deploy":
            return f"deploy {children} {it['runs'][0]} {it['runs'][1]}"
        return f"{it['op']} {children}" + (" rethrows" if it["op"] == "try" and it["rethrows"] else "")

    return "\n".join(map(line, walk(program)))
