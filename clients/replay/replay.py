"""The replay property test: generated workflows run on the real clients, and are interrupted at their requests.

Build `queue`, Cargo's examples and the TypeScript client first, and put Go on the PATH.
A seed fixes the program, its steps' outcomes and the fault, but not the timing.
"""

import argparse
import asyncio
import os
import re
import shutil
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from random import Random

sys.path.append(str(Path(__file__).resolve().parents[1]))  # For `testing`.

import deploys
from batches import run_batch, split
from cases import Case
from checker import violations
from planted import BUGS, CLIENTS_FOLDER
from processes import CLIENTS, Client, Server, built_go
from programs import Generator, for_shell, walk
from proxy import FAULTS


def _case(client: Client, seed: int, fault: str = "none", at: int = 0) -> Case:
    kind = deploys.DeployGenerator if client.has_deploys else Generator
    generator = kind(seed, has_races=client.has_races)
    return Case(seed, generator.program(), fault, at)


def _faults(client: Client) -> list[str]:
    return [it for it in FAULTS if it != "shutdown" or client.name == "shell"]


class _Test:
    """Each test returns whether it passed."""

    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        self._options, self._folder, self._workers = options, folder, asyncio.Semaphore(options.workers)
        self._seeds = range(options.seed, options.seed + options.programs)

    @asynccontextmanager
    async def _server(self, client: Client) -> AsyncIterator[Server]:
        server = Server(client.binary, Path(tempfile.mkdtemp(dir=self._folder)))
        try:
            server.launch()
            await asyncio.to_thread(server.wait_for_newest_log_version)
            yield server
        finally:
            await asyncio.to_thread(server.kill, signal_number=signal.SIGTERM)
            shutil.rmtree(server.data_directory(), ignore_errors=True)

    async def _run(self, server: Server, client: Client, cases: list[Case]) -> list[Case]:
        async def run(batch: list[Case]) -> None:
            async with self._workers:
                await run_batch(server, client, batch)

        await asyncio.gather(*map(run, split(client, cases)))
        return cases

    def _judge(self, client: Client, cases: list[Case], expected: str | None = None) -> bool:
        checked = {it: list(deploys.violations(it) if client.has_deploys else violations(it, client)) for it in cases}
        found = {case: texts for case, texts in checked.items() if texts}
        if expected:
            caught = [it for texts in found.values() for it in [it for it in texts if it.startswith(f"{expected}:")][:1]]
            print(f"{client.name}: {len(caught)} of {len(cases)} jobs show the expected bug", *caught[:1], sep="; ")
            return bool(caught)
        for case, texts in list(found.items())[:10]:
            print(f"{texts[0]}\n  history: {case.path}")
            if client.has_deploys:
                print(f"  replay.py deploy {client.name} --seed {case.seed} --programs 1")
            else:
                print(f"  replay.py one {client.name} --seed {case.seed} --fault {case.fault} --at {case.at}")
        for case in list(found)[:1]:
            print(for_shell(case.program), case.path.read_text(), sep="\n\n")
        faults = Counter("none" if it.interrupted_at is None else it.fault for it in cases)
        stops = Counter(kind for case in cases for kind in {it.kind for it in case.history()} & {"stopped", "interrupted"})
        counts = dict(sorted(faults.items())) | stops
        print(f"{client.name}: {len(found)} of {len(cases)} jobs are wrong; faults and stops: {counts}", flush=True)
        return not found

    async def one(self, client: Client) -> bool:
        """Repeat one case."""
        cases = [_case(client, self._options.seed, self._options.fault, self._options.at) for _ in range(10)]
        async with self._server(client) as server:
            return self._judge(client, await self._run(server, client, cases))

    async def random(self, client: Client) -> bool:
        """Interrupt each program once."""
        faults, done = _faults(client), list[Case]()
        cases = [_case(client, seed, faults[seed % len(faults)]) for seed in self._seeds]
        for case in cases:
            case.at = 0 if case.fault == "age" else case.random("at").randrange(2 * len(list(walk(case.program))))
        async with self._server(client) as server:
            while cases:
                done += await self._run(server, client, cases)
                missed, cases = [it for it in cases if it.interrupted_at is None and it.job], []
                # The job ended before its interruption. Choose an earlier request, or a fault that is always possible.
                for case in missed:
                    fits = [at for at, it in enumerate(case.requests[: case.at]) if re.fullmatch(FAULTS[case.fault], it)]
                    at = Random(case.seed).choice(fits or range(len(case.requests)))
                    cases.append(_case(client, case.seed, case.fault if fits else "drop", at))
        return self._judge(client, done)

    async def every(self, client: Client) -> bool:
        """Interrupt programs at every request, with every fault. They have parallel steps, a handler, a wait and children."""
        candidates = (_case(client, seed) for seed in range(self._options.seed, sys.maxsize))
        chosen = (it for it in candidates if {"all", "try", "receive", "gather"} <= {node["op"] for node in walk(it.program)})
        async with self._server(client) as server:
            plain = await self._run(server, client, [next(chosen) for _ in self._seeds])
            cases = [
                _case(client, case.seed, fault, at)
                for case in plain
                for at, request in enumerate(case.requests)
                for fault in _faults(client)
                if re.fullmatch(FAULTS[fault], request)
            ]
            return self._judge(client, plain + await self._run(server, client, cases))

    async def _uninterrupted(self, client: Client, turn: int = 0) -> list[Case]:
        async with self._server(client) as server:
            return await self._run(server, client, [_case(client, seed + turn * len(self._seeds)) for seed in self._seeds])

    async def deploy(self, client: Client) -> bool:
        """Change the code of workflows while they run."""
        client = replace(client, has_deploys=True)
        return self._judge(client, await self._uninterrupted(client))

    async def unchecked(self, client: Client) -> bool:
        """Deploy without the server's check, and expect a job to take two paths."""
        client = replace(client, has_deploys=True, is_unchecked=True)
        return self._judge(client, await self._uninterrupted(client), "path")

    async def planted(self, client: Client) -> bool:
        """Expect the checker to find each planted bug within ten rounds of programs."""
        results = []
        for bug in (it for it in BUGS if it.client == client.name):
            folder = bug.plant(client.folder, Path(tempfile.mkdtemp(dir=self._folder)))
            faulty = replace(client, folder=folder, has_deploys=bug.check == "path")
            for turn in range(10):  # The rarest bug shows in one of a hundred programs.
                if is_caught := self._judge(faulty, await self._uninterrupted(faulty, turn), bug.check):
                    break
            results.append(is_caught)
        return all(results)


async def _main() -> bool:
    def path(text: str) -> Path:
        return Path(text).resolve()

    tests = {name: it for name, it in vars(_Test).items() if not name.startswith("_")}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("test", choices=tests, help=" ".join(f"{name}: {it.__doc__}" for name, it in tests.items()))
    parser.add_argument("client", nargs="?", choices=CLIENTS, help="default: all")
    parser.add_argument("--programs", type=int, default=24, help="the number of programs per client")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first program")
    parser.add_argument("--fault", choices=["none", *FAULTS], default="none", help="the fault of `one`")
    parser.add_argument("--at", type=int, default=0, help="the request that `one` interrupts")
    parser.add_argument("--workers", type=int, default=4, help="the number of worker processes at a time")
    binary = os.environ.get("QUEUE_BIN", CLIENTS_FOLDER.parent / "target/debug/queue")
    parser.add_argument("--queue-bin", type=path, default=binary, help="default: QUEUE_BIN, or the debug build")
    parser.add_argument("--clients", type=path, default=CLIENTS_FOLDER, help="another copy of the folder `clients`")
    options = parser.parse_args()
    test = _Test(options, folder := Path(tempfile.mkdtemp(prefix="replay-")))
    clients = [Client(name, options.clients, options.queue_bin) for name in CLIENTS if options.client in (None, name)]
    if not (options.client or shutil.which("go")):
        print("go: skipped, because it isn't on the PATH")
        clients = [it for it in clients if it.name != "go"]
    if any(client.name == "go" for client in clients):
        # A build blocks the event loop, and the server closes a connection whose request is that late.
        built_go()
    if has_passed := all(await asyncio.gather(*(tests[options.test](test, it) for it in clients))):
        shutil.rmtree(folder, ignore_errors=True)
    return has_passed


if __name__ == "__main__":
    sys.exit(not asyncio.run(_main()))
