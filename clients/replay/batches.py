"""Runs many cases on one worker, which is killed or drained when its jobs have reached their interruptions."""

import asyncio
import itertools
import signal
from collections.abc import Iterable
from contextlib import closing
from time import monotonic

from cases import Case
from children import run_children
from processes import Client, Process, Server
from programs import ATTEMPTS, for_shell
from proxy import MAX_AGE_MS, Proxy
from testing.network import address_of, listener, port_of

#: A held completion can block other completions, and a held job that was lost twice blocks others that were.
#: The worker is then interrupted after this long without a request, s.
_IDLE_TIMEOUT = 1.5
#: Jobs count as stuck after this long without a request, or this long in total, s.
_STUCK_TIMEOUT, _BATCH_TIMEOUT = 30, 300
_numbers = itertools.count()


def split(client: Client, cases: Iterable[Case]) -> list[list[Case]]:
    """Return batches of cases that can share a worker."""
    groups: dict[str, list[Case]] = {}
    for case in cases:
        groups.setdefault("kill" if "kill" in case.fault else "drop" if case.fault == "shortage" else case.fault, []).append(
            case
        )
    size = 12 if client.name == "shell" else 40
    return [group[at : at + size] for group in groups.values() for at in range(0, len(group), size)]


async def run_batch(server: Server, client: Client, cases: list[Case]) -> None:
    """Run cases to their end."""
    folder = server.folder / f"{client.name}-{next(_numbers)}"
    folder.mkdir()
    for number, case in enumerate(cases):
        case.path = folder / f"{folder.name}-{number}"
        case.path.touch()
        case.path.with_suffix(".nodes").write_text(for_shell(case.program))
    proxy, http, steps = Proxy(server, client, cases), listener(), listener()
    env = {"QUEUE_ADDR": address_of(http), "STEP_PORT": str(port_of(steps))}
    env["CHILD_QUEUE"] = f"{folder.name}-children"

    def start() -> Process:
        return client.start(folder, len(cases) * 2 + 2, **env)

    with (
        closing(await asyncio.start_server(proxy.serve_http, sock=http)),
        closing(await asyncio.start_server(proxy.serve_step, sock=steps)),
    ):
        worker, deadline = start(), monotonic() + _BATCH_TIMEOUT
        interruptions = 0
        watchers: list[asyncio.Task[None]] = []
        children = asyncio.create_task(run_children(server, env["CHILD_QUEUE"], cases))
        try:
            await asyncio.wait_for(proxy.has_worker.wait(), _STUCK_TIMEOUT)
            await _add(server, folder.name, cases)
            watchers = [asyncio.create_task(_watch(server, it)) for it in cases]
            while not all(it.job for it in cases) and monotonic() < min(deadline, proxy.last_request + _STUCK_TIMEOUT):
                await asyncio.sleep(0.02)
                assert worker.child.poll() is None, f"the worker has exited: see {folder}/worker.log"
                if children.done():
                    children.result()
                may_be_blocked = interruptions >= 2 or any("complete" in it.requests for it in proxy.held)
                is_idle = may_be_blocked and monotonic() > proxy.last_request + _IDLE_TIMEOUT
                if proxy.held and (is_idle or all(it.job or it in proxy.held for it in cases)):
                    await _interrupt(worker, proxy, cases)
                    interruptions += 1
                    worker, proxy.last_request = start(), monotonic()
            # The proxy may still be recording the requests that ended the jobs.
            proxy.resume(is_alive=True)
            if all(it.job for it in cases):
                worker.child.terminate()
                await worker.ended()
                for case in cases:  # A failed job still accepts messages.
                    case.job = await server.call(f"GET /work/get/{case.path.name}")
        finally:
            worker.signal_all()
            for task in filter(None, [children, *watchers, *proxy.connections]):
                task.cancel()


async def _add(server: Server, queue: str, cases: list[Case]) -> None:
    if cases[0].fault == "age":
        assert "code" not in await server.call(f"PUT /queues/{queue}", max_age_ms=MAX_AGE_MS)
    for case in cases:
        backoff = {"initial_ms": case.random("backoff").choice([1, 30, 120]), "factor": 1}
        limit = {} if case.fault == "age" else {"max_attempts": ATTEMPTS}
        added = await server.call(
            "POST /work/add",
            queue=queue,
            work_id=case.path.name,
            payload=case.program,
            backoff=backoff,
            lease_ms=_BATCH_TIMEOUT * 1000,
            **limit,
        )
        assert "code" not in added, added


async def _watch(server: Server, case: Case) -> None:
    """Wait for a job's end. An operator retries its first failure, and each interrupted step."""
    may_retry = True
    while not case.job:
        job = await server.call(f"GET /work/get/{case.path.name}?wait_ms=20000")
        is_interrupted = job["state"] == "failed" and "was interrupted" in job["error"]
        if is_interrupted or (job["state"] == "failed" and may_retry):
            may_retry &= is_interrupted
            case.log(0, "retry")
            await server.call("POST /work/retry", work_id=case.path.name)
        elif job["state"] in ("completed", "failed", "expired", "cancelled"):
            case.job = job


async def _interrupt(worker: Process, proxy: Proxy, cases: list[Case]) -> None:
    fault = cases[0].fault
    if fault == "drain":
        worker.child.terminate()
    else:
        for case in cases:
            case.log(0, "killed")
        worker.signal_all(signal.SIGTERM if fault == "shutdown" else signal.SIGKILL)
    ended = asyncio.create_task(worker.ended())
    while not ended.done():
        # The pause makes it likely that the worker has noticed the signal. Either order must be correct.
        await asyncio.wait([ended], timeout=0.1)
        proxy.resume(is_alive="kill" not in fault)
    await ended
    if "kill" in fault:
        await proxy.end_leases()
