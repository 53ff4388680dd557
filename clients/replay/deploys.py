"""Changes a workflow's code while its job runs. The job's steps must be those of a single path, or it must stop."""

from collections.abc import Iterator
from copy import deepcopy

from cases import Case, is_error
from programs import Generator, Node, node, walk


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


def violations(case: Case) -> Iterator[str]:
    """Yield everything that is wrong with a case that has run."""
    old, new = case.program["children"]
    done, begun, calls = dict[str, str](), set[str](), dict[int, set[str]]()
    deployed, has_left = set[int](), False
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
            if name not in begun and (missed := done.keys() - calls[token]):
                yield f"path: run {token} executes {name}, but hasn't called {sorted(missed)}"
            done[name] = value
            begun.add(name)
        elif kind == "stopped" and (old == new or not (has_left or token in deployed)):
            yield f"stopped: run {token} hadn't left the job's path, but {value}"
        elif kind == "interrupted":
            yield f"interrupted: no worker has crashed, but {name} has no outcome"
        has_left |= token in deployed and kind in ("execute", "page")
    if not case.job:
        yield "stuck: the job never ends"
    elif case.job["state"] == "completed" and (missed := done.keys() - calls[max(calls)]):
        yield f"path: the job has completed, but its last run hasn't called {sorted(missed)}"
