"""Changes a strict workflow's code while its job runs. The job's steps must be those of a single path, or it must stop."""

from collections.abc import Iterator
from copy import deepcopy

from cases import Case, is_error
from processes import Client
from programs import Generator, Node, is_sequential, node, walk

#: The clients that have strict workflows.
STRICT = ("python", "asyncio", "typescript")


class DeployGenerator(Generator):
    """Generates two versions of a program, and the runs that get the second."""

    def program(self) -> Node:
        """Return a program that suspends between its parts. One deploy in five changes nothing, and most are rolled back."""
        random, self._may_wait = self._random, False
        parts = [self._tree(2), node("try", self._set(), self._step(), rethrows=False), self._tree(2)]
        random.shuffle(parts)
        old = node("sequence", *(it for part in parts for it in (part, node("sleep", name=self._name("sleep"), ms=100))))
        new = deepcopy(old)
        for _ in range(random.choice([0, 1, 1, 2, 3])):
            self._change(random.choice([it for it in walk(new) if it["children"]]))
        first = random.randint(1, 4)
        return node("deploy", old, new, runs=[first, first + random.choice([1, 2, 99])])

    def _change(self, parent: Node) -> None:
        """Swap, replace or remove a child of a node, or change the items of a set."""
        children = list(parent["children"])
        at = self._random.randrange(len(children))
        match self._random.choice(["swap", "replace", "remove", "items"]):
            case "swap":
                children[at], children[-1] = children[-1], children[at]
            case "items" if children[at]["op"] == "gather":
                children[at]["size"] += 1
            case "remove" if parent["op"] == "sequence":
                children[at] = self._step() if len(children) == 1 else node("sleep", name=self._name("sleep"), ms=0)
            case _:
                children[at] = self._tree(1)
        parent["children"] = children


def _sleeps(program: Node) -> set[tuple[str, frozenset[str]]]:
    """Return the name of each sleep, with the names before it."""
    names = [it["name"] for it in walk(program) if "name" in it]
    return {(name, frozenset(names[:at])) for at, name in enumerate(names) if name.startswith("sleep")}


def violations(case: Case, client: Client) -> Iterator[str]:
    """Yield everything that is wrong with a case that has run."""
    # Threads have no order, so only their end is checked.
    is_ordered = client.is_ordered or is_sequential(case.program)
    done, calls, deployed, has_left = dict[str, str](), dict[int, set[str]](), set[int](), False
    old, new = case.program["children"]
    moved = _sleeps(new) - _sleeps(old)
    for token, kind, name, value in case.history():
        if kind == "begin":
            calls[token] = set()
        elif kind == "deployed":
            deployed.add(token)
        elif kind == "call":
            calls[token].add(name)
        elif kind == "child":
            done[name.split("/")[1]] = "set"
        elif kind == "retry":  # It may forget errors.
            done = {name: it for name, it in done.items() if not is_error(it)}
        elif kind == "execute":
            if is_ordered and (missed := done.keys() - calls[token]):
                yield f"path: run {token} executes {name}, but hasn't called {sorted(missed)}"
            done[name] = value
        if token in deployed:
            has_left |= kind == "execute" or (kind, name) == ("report", "page")
            # A sleep that the deploy added or moved is saved like a step.
            if kind == "waited" or (kind, name) == ("report", "wait"):
                has_left |= any(sleep in calls[token] for sleep, _ in moved)
    may_stop = old != new and (has_left or max(calls, default=0) in deployed)
    if not case.job:
        yield "stuck: the job never ends"
    elif case.job["state"] == "completed" and (missed := done.keys() - calls[max(calls)]):
        yield f"path: the job has completed, but its last run hasn't called {sorted(missed)}"
    elif case.job["state"] == "failed" and "strict job can't" in case.job["error"] and not may_stop:
        yield f"stopped: the job hadn't left its path, but {case.job['error']}"
