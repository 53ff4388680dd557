"""Runs programs with the Python client: `worker.py sync|async QUEUE SLOTS`."""

import asyncio
import os
import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import quorate

Node = dict[str, Any]
STEPS = ("127.0.0.1", int(os.environ["STEP_PORT"]))
ERRORS: dict[str, type[Exception]] = {"error": ArithmeticError, "refuse": quorate.Refuse, "retry": quorate.Retry}


def _returned(outcome: str) -> str:
    if kind := ERRORS.get(outcome.partition("-")[0]):
        raise kind(outcome)
    return outcome


def _word(error: Any) -> str:
    if isinstance(error, quorate.ChildFailed):
        assert error.outcome is not None
        return str(error.outcome.error)
    assert error.type == ERRORS[error.message.partition("-")[0]].__name__
    return str(error.message)


def _joined(words: list[str]) -> str:
    return "+".join(it.strip() for it in words) or "empty"


class _Run:
    def __init__(self, job: Any) -> None:
        self.job = job
        self.log("begin", job.restarts, job.attempt)

    def log(self, *words: object) -> None:
        with Path(self.job.id).open("a") as file:
            file.write(" ".join(map(str, (self.job.token, *words))) + "\n")

    def logged(self, kind: str, name: str, value: Any) -> str:
        self.log(kind, name, word := (getattr(value, "value", value) or "slept").strip())
        return word

    @contextmanager
    def logging_errors(self, kind: str, name: str) -> Iterator[None]:
        try:
            yield
        except quorate.StepFailed as error:
            self.log(kind, name, _word(error))
            raise

    def call(self, node: Node, execute: Any) -> Any:
        self.log("call", name := node["name"])
        match node["op"]:
            case "step":
                job = self.job.options(max_attempts=node["attempts"]) if node["attempts"] else self.job
                return job.step(name, execute, f"{self.job.id} {self.job.token} {name}\n".encode())
            case "sleep":
                return self.job.sleep(name, node["ms"] / 1000)
            case "call" | "gather":
                payloads = (f"{self.job.id} {self.job.restarts}/{name}/{index}" for index in range(node["size"]))
                items = [{"queue": os.environ["CHILD_QUEUE"], "payload": it} for it in payloads]
                if node["op"] == "call":
                    return self.job.call(name, items[0])
                timeout = node["ms"] and node["ms"] / 1000
                return self.job.gather(name, items, timeout=timeout, allow_failures=node["allows_failures"])
        return self.job.receive(name, node["topics"], timeout=node["ms"] and node["ms"] / 1000, close=node["close"])

    def is_first(self, event: str) -> bool:
        return event not in Path(self.job.id).read_text()

    def version(self, deploy: Node) -> Node:
        is_deployed = Path(self.job.id).read_text().count(" begin ") in range(*deploy["runs"])
        if is_deployed:
            self.log("deployed")
        return dict(deploy["children"][is_deployed])

    def evaluate(self, node: Node) -> str:
        children = node["children"]
        match node["op"]:
            case "deploy":
                return self.evaluate(self.version(node))
            case "sequence":
                return "".join([self.evaluate(it) for it in children])
            case "if":
                return self.evaluate(children[1 if self.evaluate(children[0])[-1] in "02468" else 2])
            case "try":
                try:
                    return self.evaluate(children[0])
                except quorate.StepFailed:
                    value = self.evaluate(children[1])
                    if node["rethrows"]:
                        raise
                    return value
            case "all":
                with ThreadPoolExecutor() as pool:
                    branches = [pool.submit(self.evaluate, it) for it in children]
                for branch in branches:
                    if not isinstance(branch.exception(), quorate.StepFailed):
                        branch.result()  # Another branch's error must not hide a suspension.
                return "".join(it.result() for it in branches)
            case "removed" if self.is_first("call removed"):
                self.evaluate(children[0])
            case "glitch" if self.is_first("end glitch"):
                self.log("end", "glitch")
                raise RuntimeError("glitch")
            case "restart" if self.job.last_checkpoint() != 7:
                self.log("end", "restart")
                self.job.restart(7)
            case "step" | "sleep" | "receive" | "call" | "gather":
                try:
                    with self.logging_errors("outcome", node["name"]):
                        value = self.call(node, _execute)
                    if node.get("allows_failures"):
                        value = _joined([it.error or it.result for it in value.outcomes()])
                    elif node["op"] == "gather":
                        value = _joined(list(value.results()))
                except quorate.WaitTimedOut:
                    value = "timeout"
                return self.logged("outcome", node["name"], value)
        return ""

    async def evaluate_async(self, node: Node) -> str:
        children, evaluate = node["children"], self.evaluate_async
        match node["op"]:
            case "deploy":
                return await evaluate(self.version(node))
            case "sequence":
                return "".join([await evaluate(it) for it in children])
            case "if":
                return await evaluate(children[1 if (await evaluate(children[0]))[-1] in "02468" else 2])
            case "try":
                try:
                    return await evaluate(children[0])
                except quorate.StepFailed:
                    value = await evaluate(children[1])
                    if node["rethrows"]:
                        raise
                    return value
            case "all" if node["cancels"]:
                try:
                    async with asyncio.TaskGroup() as group:
                        tasks = [group.create_task(evaluate(it)) for it in children]
                except ExceptionGroup as errors:
                    raise errors.exceptions[0] from None
                return "".join(it.result() for it in tasks)
            case "all":
                return "".join(await asyncio.gather(*map(evaluate, children)))
            case "race":
                tasks = [asyncio.create_task(evaluate(it)) for it in children]
                done, losers = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                for loser in losers if node["cancels"] else ():
                    loser.cancel()
                return min(done, key=tasks.index).result()
            case "removed" if self.is_first("call removed"):
                await evaluate(children[0])
            case "glitch":
                self.evaluate(node)
            case "restart" if await self.job.last_checkpoint() != 7:
                self.log("end", "restart")
                await self.job.restart(7)
            case "step" | "sleep" | "receive" | "call" | "gather":
                try:
                    with self.logging_errors("outcome", node["name"]):
                        value = await self.call(node, _execute_async)
                    if node.get("allows_failures"):
                        value = _joined([it.error or it.result async for it in value.outcomes()])
                    elif node["op"] == "gather":
                        value = _joined([it async for it in value.results()])
                except quorate.WaitTimedOut:
                    value = "timeout"
                return self.logged("outcome", node["name"], value)
        return ""


def _execute(request: bytes) -> str:
    with socket.create_connection(STEPS) as connection, connection.makefile() as response:
        connection.sendall(request)
        return _returned(response.readline().strip())


async def _execute_async(request: bytes) -> str:
    reader, writer = await asyncio.open_connection(*STEPS)
    try:
        writer.write(request)
        return _returned((await reader.readline()).decode().strip())
    finally:
        writer.close()


def _work(job: Any) -> str:
    with (run := _Run(job)).logging_errors("end", "failed"):
        return run.logged("end", "completed", run.evaluate(job.payload))


async def _work_async(job: Any) -> str:
    with (run := _Run(job)).logging_errors("end", "failed"):
        return run.logged("end", "completed", await run.evaluate_async(job.payload))


if __name__ == "__main__":
    mode, queue, slots = sys.argv[1:]
    function = _work if mode == "sync" else _work_async
    quorate.Worker(function, queue, concurrency=int(slots), workflow=True, changed=["removed"]).run()
