"""The client for asyncio."""

import asyncio
import builtins
import json
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from types import TracebackType
from typing import Any, Literal, NoReturn, Self, Unpack
from urllib.parse import quote, urlsplit

from ._add_order import earlier_adds, in_flight, wait_for_adds
from ._batches import AsyncBatcher, Batcher, BlockingBatcher, ItemResult, as_item, bytes_max, send_bisecting
from ._child_batches import AsyncBatch
from ._child_items import ChildItems
from ._clock import monotonic
from ._context import running_job
from ._dependencies import read_omitted
from ._failed_attempts import FailedAttempts
from ._fenced_calls import NO_SPACE
from ._handles import AsyncAdded, AsyncClaimed
from ._ids import new_id
from ._io import BlockingIO, EventLoopIO, IOBackend
from ._json import encoded
from ._leases import Leases
from ._logs import log
from ._merges import MergeWarnings
from ._options import checks_options
from ._output_reader import read_output
from ._process_local import ProcessLocal
from ._progress import ProgressBar
from ._results import StoredResult
from ._servers import ServerPool, Settings
from ._strict_values import strictly_dumped
from ._token import AccessToken
from ._tracing import Tracer, with_trace_tags
from .bulk import ErrorGroup, JobChanges, JobFilter, as_change, as_query, as_where
from .errors import (
    ApiError,
    InvalidArgument,
    NotFound,
    QueueFull,
    QuorateError,
    StaleToken,
    api_error,
    with_option_names,
)
from .jobs import ENDED, Ability, Job, JobOptions, Seconds, as_sent, check_ability, has_lost_result, milliseconds
from .queues import Queue, QueueSettings, as_settings, queue_path
from .saved import Saved
from .schedules import Schedule, ScheduleOptions, as_schedule, path

#: How long one request waits for a job, s: the servers' longest.
_WAIT_MAX = 60.0
#: The first and the longest interval at which a wait looks for failed attempts, s.
_SLICE_MIN, _SLICE_MAX = 1.0, 15.0

#: The most jobs that `add_all` puts into one request.
_ADDS_MAX = 1000
#: The most entries on a page of a list.
_PAGE_MAX = 1000
#: How long an interrupted claim takes to requeue what it may have got, s.
_CLEANUP_TIMEOUT = 2.0
#: The reason for such a release.
_INTERRUPTED = "the claim was interrupted"

#: The HTTP statuses of errors that stand within a batch.
_STATUS = {
    "not_found": 404,
    "stale_token": 409,
    "wrong_state": 409,
    "id_conflict": 409,
    "payload_too_large": 413,
    "queue_full": 429,
    "disk_full": 503,
    "memory_full": 503,
}


class Session:
    """What a client has in one process and event loop: connections, and requests that fill."""

    def __init__(self, settings: Settings, io: IOBackend) -> None:
        self.servers = ServerPool(settings, io)
        make = AsyncBatcher if io.by_loop else BlockingBatcher
        self.adds: Batcher = make(self.send_adds)
        self.completes: Batcher = make(lambda items: self._send("/work/complete_batch", b"", items))
        self.close = self.servers.close

    async def send_adds(self, items: Sequence[bytes]) -> Sequence[ItemResult]:
        """Add jobs in one request; each has its own response."""
        try:
            return await self._send("/work/add_batch", b'"atomic":false,', items)
        except InvalidArgument as refusal:
            raise _reworded(refusal) from None

    async def _send(self, path: str, head: bytes, items: Sequence[bytes]) -> Sequence[ItemResult]:
        response = await self.servers.call("POST", path, b"{" + head + b'"items":[' + b",".join(items) + b"]}")
        return [_refusal(index, item) if "code" in item else item for index, item in enumerate(response["items"])]


class AsyncClient:
    """The queue, for asyncio. Calls that run at the same time share requests: one client serves a whole program.

    `addresses` are base URLs, by default those in `QUEUE_ADDR`. `timeout` is how long one call may take in all, with its
    repeats, in seconds; `patience`, how long it goes on while no server is reached at all. `node_id` names it as a worker.
    `access_token_file` has the access token, and is read again when the servers refuse that: so it can be replaced.
    `ca_file` is the file with the CA's certificate if a proxy ends HTTPS, or `system` for the CAs of the operating system.
    It may be made anywhere, and each event loop and process that uses it has connections of its own.
    """

    @checks_options
    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        access_token: str | None = None,
        access_token_file: str | os.PathLike[str] | None = None,
        timeout: float = 30.0,
        patience: float = 3.0,
        node_id: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
    ) -> None:
        token = AccessToken.of(access_token, access_token_file)
        self._set_up(Settings.of(addresses, token, timeout, patience, ca_file), node_id)

    def _set_up(self, settings: Settings, node_id: str | None) -> None:
        self._servers, self._given_name = settings, node_id
        self._leases = ProcessLocal(lambda: Leases(settings.in_force(), node_id), by_loop=False)
        self._merge_warnings = MergeWarnings()
        self._tracers: dict[str, Tracer] = {}
        self._wait_with(EventLoopIO())

    def _wait_with(self, io: IOBackend) -> None:
        settings = self._servers
        self._io, self._sessions = io, ProcessLocal(lambda: Session(settings.in_force(), io), by_loop=io.by_loop)

    def _blocking(self) -> AsyncClient:
        """Return this client for threads: none of its calls waits for an event loop. Both hold the same jobs."""
        return self._twin(BlockingIO())

    def _for_event_loop(self) -> AsyncClient:
        """Return this client for event loops."""
        return self._twin(EventLoopIO())

    def _twin(self, io: IOBackend) -> AsyncClient:
        twin = object.__new__(type(self))
        twin.__dict__ |= self.__dict__
        twin._wait_with(io)
        return twin

    def __reduce__(self) -> tuple[Any, ...]:
        """Let it cross to another process, as an argument of `multiprocessing` does."""
        return _unpickle_client, (self._servers, self._given_name)

    @property
    def node_id(self) -> str:
        """Its name as a worker, in this process."""
        return self._leases.get().node_id

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        await self.close()

    async def close(self) -> None:
        """End its connections. Jobs that it still holds go to others, as failed attempts."""
        self._leases.close()
        self._sessions.close()

    async def call(
        self, method: str, path: str, body: Mapping[str, Any] | None = None, *, waits: float = 0.0
    ) -> dict[str, Any]:
        """Make any call of the HTTP API, and return its response. A call that writes needs its identity in `body`."""
        encoded_body = b"" if body is None else encoded(body)
        return await self._sessions.get().servers.call(method, path, encoded_body, waits=waits)

    async def _request(self, *request: Any, **options: Any) -> dict[str, Any]:
        """Make the call of a method, whose caller didn't write the names of the HTTP API."""
        try:
            return await self.call(*request, **options)
        except InvalidArgument as refusal:
            raise _reworded(refusal) from None

    async def add(self, payload: Any = None, **options: Unpack[JobOptions]) -> AsyncAdded:
        """Add a job. `payload` is any JSON of up to 1 MiB."""
        if not self._tracers:
            return await self._add(payload, options)
        return await self._add_traced(payload, options, self._with_trace_tags)

    def _with_trace_tags(self, options: Any) -> Any:
        tags = with_trace_tags({}, self._tracers.values())
        return options | {"tags": tags | dict(options.get("tags") or {})} if tags else options

    @contextmanager
    def _send_spans(self, options: Mapping[str, Any]) -> Iterator[builtins.list[Callable[[str, Any], object]]]:
        """Surround an add with a span of each tracer, and provide the functions that set their attributes."""
        with ExitStack() as stack:
            queue, kind = options.get("queue") or "default", options.get("type") or "default"
            setters = [stack.enter_context(it.send(queue, kind)) for it in self._tracers.values()]
            for set_attribute in setters if self._servers.urls else ():
                set_attribute("server.address", urlsplit(self._servers.urls[0]).hostname or "")
            yield setters

    async def _add_traced(self, payload: Any, options: Mapping[str, Any], tagged: Callable[[Any], Any]) -> AsyncAdded:
        with self._send_spans(options) as setters:
            added = await self._add(payload, tagged(options))
            for set_attribute in setters:
                set_attribute("messaging.message.id", added.id)
            return added

    async def _add(self, payload: Any, options: JobOptions) -> AsyncAdded:
        body = {"work_id": new_id()} | as_sent(payload, options)
        item, adds = as_item(body), self._sessions.get().adds
        if "id" not in options and "depends_on" not in body:
            return self._added(await adds.put(item), options)
        # Only earlier adds are waited for, so a cycle can't deadlock.
        earlier = earlier_adds(body.get("depends_on", ()), by_loop=self._io.by_loop)
        with in_flight(str(body["work_id"])):
            await wait_for_adds(earlier, self._servers.timeout, by_loop=self._io.by_loop)
            return self._added(await adds.put(item), options)

    def _added(self, response: Mapping[str, Any], options: JobOptions) -> AsyncAdded:
        """Return the handle of an added job, and warn of a merge that loses something."""
        added = AsyncAdded(self, response["work_id"], is_duplicate=bool(response.get("duplicate")))
        if "hint" in response and (options.get("unique") or not added.is_duplicate):
            self._merge_warnings.hint(response)
        if added.is_duplicate and options.get("unique"):
            caller = running_job()
            if caller is not None and caller.id == added.id and not caller.is_settled:
                self._merge_warnings.merged_into_caller(added.id)
        return added

    async def add_all(
        self, payloads: Iterable[Any], *, progress: bool = False, **options: Unpack[JobOptions]
    ) -> builtins.list[AsyncAdded]:
        """Add a job for each payload, with the same options, and show a bar if asked to. One that fails stops the rest."""
        added: list[AsyncAdded] = []
        items: list[bytes] = []
        if options.get("depends_on"):
            options["depends_on"] = as_sent(None, options)["depends_on"]
            earlier = earlier_adds(options["depends_on"], by_loop=self._io.by_loop)
            await wait_for_adds(earlier, self._servers.timeout, by_loop=self._io.by_loop)

        async def send() -> None:
            for _, outcome in zip(items, await send_bisecting(self._sessions.get().send_adds, items), strict=True):
                if isinstance(outcome, Exception):
                    raise outcome
                added.append(self._added(outcome, options))
            bar.advance(len(items))
            items.clear()

        with ProgressBar("added", payloads if progress else None) as bar, self._send_spans(options):
            size, options = 0, self._with_trace_tags(options)
            for payload in payloads:
                item = as_item({"work_id": new_id()} | as_sent(payload, options))
                if items and (len(items) >= _ADDS_MAX or size + len(item) > bytes_max([item])):
                    await send()
                    size = 0
                items.append(item)
                size += len(item)
            if items:
                await send()
        return added

    async def start_batch(self, jobs: Iterable[Mapping[str, Any]], *, id: str | None = None) -> AsyncBatch:
        """Add up to a million `task.job(…)` descriptions, or dicts with a `payload` and options, as the children of one job.

        The same call with the same `id` continues an interrupted batch. Raises `IdConflict` if its items differ.
        """
        items = ChildItems((), self._tracers.values(), is_batch=True)
        for job in jobs:
            items.add(job)
            if items.total % 1000 == 0:  # A million items would block an event loop for many seconds.
                await self._io.sleep(0)
        await (batch := AsyncBatch(self, new_id() if id is None else id, items))._add(items)
        return batch

    def batch(self, id: str) -> AsyncBatch:
        """Return the handle of a batch, without a request. Its results are plain JSON."""
        return AsyncBatch(self, id)

    async def _send_children(self, method: str, path: str, body: bytes) -> dict[str, Any]:
        return await self._sessions.get().servers.call(method, path, body)

    async def get(self, id: str) -> Job | None:
        """Return a job as it stands; `None` when there is none of that id."""
        try:
            return Job.of(await self._request("GET", f"/work/get/{quote(id, safe='')}"))
        except NotFound:
            return None

    async def wait(self, id: str, timeout: Seconds | None = None) -> Job:
        """Return a job once it has ended. Raises `TimeoutError` when it has not by then."""
        until = None if timeout is None else monotonic() + milliseconds("timeout", timeout) / 1000
        has_warned, failures, longest = False, FailedAttempts(), _SLICE_MIN
        while True:
            waits = longest if until is None else min(longest, max(until - monotonic(), 0))
            longest = min(longest * 2, _SLICE_MAX)
            raw = await self._request("GET", f"/work/get/{quote(id, safe='')}?wait_ms={round(waits * 1000)}", waits=waits)
            if raw["state"] in ENDED:
                if has_lost_result(job := Job.of(raw)):
                    log.warning("job %s completed, but its result is no longer stored; see `queue retention`", id)
                return job
            failures.report(raw)
            if (source := raw.get("dead_letter_of")) and not has_warned:
                has_warned = True
                message = "job %s failed in queue %s and moved to the dead-letter queue %s: still waiting for it to end there"
                log.warning(message, id, source, raw.get("queue"))
            if until is not None and monotonic() >= until:
                waited = milliseconds("timeout", timeout or 0) / 1000
                cause = f" ({failures.last})" if failures.last else ""
                raise TimeoutError(f"job {id} is still {raw['state']} after {waited:g} s{cause}; see `queue why {id}`")

    async def wait_all(self, jobs: Iterable[AsyncAdded | str], *, progress: bool = False) -> builtins.list[Job]:
        """Return all these jobs once they have ended, in their order, and show a bar if asked to."""
        ids = [job if isinstance(job, str) else job.id for job in jobs]
        with ProgressBar("done", ids if progress else None) as bar:
            slots = asyncio.Semaphore(64)

            async def one(id: str) -> Job:
                async with slots:
                    job = await self.wait(id)
                bar.advance(1)
                return job

            try:
                async with asyncio.TaskGroup() as group:
                    waiting = [group.create_task(one(it)) for it in ids]
            except BaseExceptionGroup as errors:
                # The group has ended the other waits.
                raise errors.exceptions[0] from None
        return [task.result() for task in waiting]

    async def why(self, id: str) -> builtins.list[str]:
        """Return what keeps a job from a worker, in words."""
        return [reason["text"] for reason in (await self._request("GET", f"/work/why/{quote(id, safe='')}"))["reasons"]]

    async def cancel(self, id: str) -> None:
        """End a job that has not ended. Its worker is notified."""
        await self._request("POST", "/work/cancel", {"work_id": id})

    async def retry(
        self,
        id: str,
        *,
        ignore_dependencies: bool = False,
        fresh: bool = False,
        from_: str | None = None,
        only: str | Sequence[str] | None = None,
        force: bool = False,
    ) -> None:
        """Put a job back that has ended. With `ignore_dependencies`, it runs even if its dependencies didn't complete.

        It resumes from what it has saved. `fresh` forgets all of that; `from_` forgets this name and everything saved later.
        `only` runs these failed steps or child sets again, and keeps all else. Without `force`, a retry that would repeat
        a completed job, or could undo a compensation such as a refund, raises `WrongState`.
        """
        names = only if isinstance(only, str | None) else list(only)
        given = {"ignore_dependencies": ignore_dependencies, "fresh": fresh, "from": from_, "only": names, "force": force}
        more = {name: it for name, it in given.items() if it not in (None, False)}
        await self._request("POST", "/work/retry", {"work_id": id, "request_id": new_id(), **more})

    def signal(self, *_args: object, **_options: object) -> NoReturn:
        """Raise an error that names the replacements."""
        raise QuorateError(
            "signals were removed: use `send(id, topic, value)` for a message, or `wake(id, name)` to end a sleep"
        )

    async def wake(self, id: str, name: str) -> None:
        """End a workflow's sleep early. Raises `WrongState` if the job hasn't reached that sleep, or if its time is over."""
        await self._request("POST", "/work/wake", {"work_id": id, "name": name})

    async def send(self, id: str, topic: str, value: Any = None, *, key: str | None = None) -> bool:
        """Add a message to a workflow's mailbox, for its `receive`. Returns `False` if the job already knows this `key`.

        Raises `QueueFull` if the mailbox stays full, and `WrongState` if it is closed or the job has ended.
        """
        body = {"work_id": id, "topic": topic, "value": json.loads(strictly_dumped(value, "value"))}
        response = await self._request("POST", "/work/send", body | {"key": new_id() if key is None else key})
        return key is None or not response["duplicate"]  # A generated key is known only if this call was repeated.

    async def saved(self, id: str) -> Saved:
        """Return the values that a job has saved. Raises `NotFound`."""
        path = f"/work/saved/{quote(id, safe='')}"
        return Saved.of(await self._request("GET", f"{path}?workflow=true&messages=true"))

    async def logs(self, id: str, *, tail: int | None = None, last: bool = False) -> str:
        """Return a job's output: of all attempts or the `last`, whole or its last `tail` lines. Raises `NotFound`."""
        path = f"/work/logs/{quote(id, safe='')}"
        return await read_output(lambda query: self._request("GET", f"{path}?{query}"), self._io.sleep, tail, last=last)

    async def delete_logs(self, id: str) -> builtins.list[str]:
        """Delete a job's output. Returns the servers that didn't respond, and may still have it."""
        return list((await self._request("DELETE", f"/work/logs/{quote(id, safe='')}"))["unreachable"])

    async def change(self, id: str, **changes: Unpack[JobChanges]) -> None:
        """Change a job that nobody holds."""
        await self._request("POST", "/work/change", {"work_id": id, "request_id": new_id()} | as_change(changes))

    async def count(self, **filter: Unpack[JobFilter]) -> int:
        """Return how many jobs meet the conditions."""
        return int((await self._request("GET", f"/work/count?{as_query(filter)}"))["count"])

    async def errors(self, **filter: Unpack[JobFilter]) -> builtins.list[ErrorGroup]:
        """Return what jobs failed with, up to 100 different errors, those of the most jobs first."""
        return [ErrorGroup.of(it) for it in (await self._request("GET", f"/work/errors?{as_query(filter)}"))["errors"]]

    async def retry_all(self, *, ignore_dependencies: bool = False, **filter: Unpack[JobFilter]) -> int:
        """Put back the jobs that failed, or have ended in another `state`, and return how many.

        Jobs whose expired or dead-lettered dependency is gone are skipped, unless `ignore_dependencies` is set.
        Raises `QueueFull` when a queue can't take more of them.
        """
        more = {"ignore_dependencies": True} if ignore_dependencies else {}
        return await self._do_to_all("retry", filter, **more)

    async def cancel_all(self, **filter: Unpack[JobFilter]) -> int:
        """End the jobs that have not ended, and return how many. Their workers are notified."""
        return await self._do_to_all("cancel", filter)

    async def discard_all(self, **filter: Unpack[JobFilter]) -> int:
        """Erase the jobs that failed, or have ended in another `state`, and return how many.

        With another `state`, it also erases archived jobs. If a server's archive couldn't be searched, it erases the rest,
        and raises `ApiError` with `details["unsearched"]` and `details["count"]`. Repeat the call when that server is back.
        It does the same, with `details["skipped"]`, if unfinished jobs depend on some of the completed ones.
        """
        return await self._do_to_all("discard", filter)

    async def change_all(self, changes: JobChanges, **filter: Unpack[JobFilter]) -> int:
        """Change the jobs that nobody holds, and return how many: `change_all({"priority": 80}, queue="mail")`.

        Raises `QueueFull` when a queue can't take more of them.
        """
        return await self._do_to_all("change", filter, change=as_change(changes))

    async def _do_to_all(self, action: str, filter: JobFilter, **more: Any) -> int:
        """Go on where the servers stopped, until they have looked at all jobs."""
        done = skipped = 0
        unsearched: set[str] = set()
        body: dict[str, Any] = {"do": action, "where": as_where(filter), **more}
        while True:
            response = await self._request("POST", "/work/bulk", body | {"request_id": new_id()})
            done += int(response["count"])
            if why := response.get("stopped"):
                message = f"{why}: {done} jobs were {response['status']}, and there are more"
                raise QueueFull(429, {"error": message, "code": "queue_full", "retryable": True, "details": {"count": done}})
            skipped += int(response.get("skipped", 0))
            unsearched.update(response.get("unsearched", ()))
            if response["next"] is None:
                break
            body["after"] = response["next"]

        if servers := sorted(unsearched):
            message = f"{done} jobs were found, but the archives of {', '.join(servers)} couldn't be searched; repeat the call"
            details = {"count": done, "unsearched": servers}
            raise ApiError(
                503, {"error": message, "code": "not_ready", "retryable": True, "applied": "unknown", "details": details}
            )
        if skipped and action == "discard" and "completed" in body["where"].get("state", ()):
            message = f"{done} jobs were erased, but not {skipped} that unfinished jobs depend on; repeat the call later"
            details = {"count": done, "skipped": skipped}
            raise ApiError(
                503, {"error": message, "code": "not_ready", "retryable": True, "applied": "unknown", "details": details}
            )
        return done

    async def set_schedule(self, name: str, payload: Any = None, **options: Unpack[ScheduleOptions]) -> Schedule:
        """Have jobs added at certain times, from now on as this says: `set_schedule("report", cron="0 3 * * *")`."""
        body = as_schedule(payload, options) | {"request_id": new_id()}
        return Schedule.of((await self._request("PUT", path(name), body))["schedule"])

    async def schedules(self) -> builtins.list[Schedule]:
        """Return all schedules, by name."""
        response = await self._request("GET", "/schedules")
        found = response["schedules"]
        while response["next"] is not None:
            response = await self._request("GET", f"/schedules?after={quote(response['next'], safe='')}")
            found += response["schedules"]
        return [Schedule.of(it) for it in found]

    async def schedule(self, name: str, *, times: int = 1) -> Schedule | None:
        """Return a schedule with so many of its coming times, up to 100; `None` when there is none of that name."""
        try:
            return Schedule.of((await self._request("GET", f"{path(name)}?times={times}"))["schedule"])
        except NotFound:
            return None

    async def pause_schedule(self, name: str) -> None:
        """Have a schedule add no jobs until it is resumed, or set again."""
        await self._request("POST", f"{path(name)}/pause", {"request_id": new_id()})

    async def resume_schedule(self, name: str) -> None:
        """Have a schedule add jobs again, from its next time on."""
        await self._request("POST", f"{path(name)}/resume", {"request_id": new_id()})

    async def run_schedule(self, name: str) -> AsyncAdded:
        """Add a job of a schedule now, besides those that come at its times."""
        return AsyncAdded(self, (await self._request("POST", f"{path(name)}/run", {"request_id": new_id()}))["work_id"])

    async def delete_schedule(self, name: str) -> None:
        """End a schedule. The jobs that it has added stay."""
        await self._request("DELETE", path(name), {"request_id": new_id()})

    async def claim(
        self,
        *queues: str,
        types: Sequence[str] = (),
        max: int | None = None,
        wait: Seconds = 0,
        lease: Seconds | None = None,
        **ability: Unpack[Ability],
    ) -> builtins.list[AsyncClaimed]:
        """Claim up to `max` jobs (default: 1), strictly in the order of `queues`; of all that are not private if none is named.

        Waits up to `wait` for the first of them. Their leases are kept until they are ended, or this client is gone.
        """
        check_ability(ability, "a claim", "types", "max", "wait")
        body = self._as_claim(queues, types, lease, **ability) | {"max": 1 if max is None else max}
        items = await self._claim(body, min(milliseconds("wait", wait) / 1000, _WAIT_MAX))
        return await self._with_results(self._hold(body, items))

    async def _claim(self, body: dict[str, Any], waits: float) -> builtins.list[dict[str, Any]]:
        """Return the jobs that a claim gets within that many seconds."""
        try:
            response = await self.call("POST", "/work/claim_batch", body | {"wait_ms": round(waits * 1000)}, waits=waits)
        except asyncio.CancelledError, KeyboardInterrupt, SystemExit:
            # The server may have granted something just now, and nobody would end it.
            await self._io.finish(self._release_claim(body))
            raise
        return list(response["items"])

    async def _end_and_claim(
        self, job: AsyncClaimed, result: StoredResult, error: BaseException | None, claim: dict[str, Any]
    ) -> builtins.list[dict[str, Any]]:
        """End a job, and claim the next one in the same request. Returns no job if none waits."""
        path, end = job._as_end(result, error)
        try:
            response = await self.call("POST", path, {**end, "next": claim})
        except asyncio.CancelledError, KeyboardInterrupt, SystemExit:
            await self._io.finish(self._release_claim(claim | {"max": 1}))
            raise
        job._settle(response)
        return [response["next"]] if response.get("next") else []

    def _send_fenced(
        self, method: str, path: str, body: bytes, on_retry: Callable[[object], None]
    ) -> Awaitable[dict[str, Any]]:
        """Make a call for a job that resumes. A shortage raises at once, because it may only end when jobs finish."""
        return self._sessions.get().servers.call(method, path, body, final=NO_SPACE, on_retry=on_retry)

    async def _complete(self, end: bytes) -> None:
        for added in (await self._sessions.get().completes.put(end)).get("then", ()):
            self._merge_warnings.hint(added)

    def _as_claim(self, queues: Sequence[str], types: Sequence[str], lease: Seconds | None, **ability: Any) -> dict[str, Any]:
        """Return a new claim as the servers take it."""
        body: dict[str, Any] = {"node_id": self.node_id, "request_id": new_id()}
        body |= {"queues": list(queues)} if queues else {}
        body |= {"work_types": [types] if isinstance(types, str) else list(types)} if types else {}
        body |= {} if lease is None else {"lease_ms": milliseconds("lease", lease)}
        return body | ability

    def _hold(self, asked: Mapping[str, Any], items: Iterable[Mapping[str, Any]]) -> builtins.list[AsyncClaimed]:
        """Return the jobs of a claim, and have their leases kept."""
        if claimed := self._handles(asked, items, leases := self._leases.get()):
            now = monotonic()
            leases.hold([((it.id, it.token, it._raw["lease_expires_in_ms"] / 1000, now), it._lose) for it in claimed])
        return claimed

    async def _with_results(self, jobs: builtins.list[AsyncClaimed]) -> builtins.list[AsyncClaimed]:
        """Read the omitted results of the jobs' dependencies. A blocking client reads them when it is asked for them."""
        try:
            for job in () if isinstance(self._io, BlockingIO) else jobs:
                await read_omitted(job, waits=False)
        except BaseException:
            await asyncio.gather(*(job.release() for job in jobs), return_exceptions=True)
            raise
        return jobs

    def _handles(
        self, asked: Mapping[str, Any], items: Iterable[Mapping[str, Any]], leases: Leases
    ) -> builtins.list[AsyncClaimed]:
        # A job that depends on none comes without the field.
        known: dict[str, Any] = {"dependencies": []} if asked.get("dependencies") else {}
        claimed = [AsyncClaimed(self, {**known, **raw}) for raw in items if not raw.get("lost")]
        for job in claimed:
            job._leases = leases
        return claimed

    async def _release_claim(self, body: dict[str, Any]) -> None:
        """Release what a claim was granted whose response nobody waits for."""
        call = self._sessions.get().servers.call
        with suppress(QuorateError):
            response = await call("POST", "/work/claim_batch", encoded(body), timeout=_CLEANUP_TIMEOUT)
            for it in response["items"]:
                release = {"work_id": it["work_id"], "token": it["token"], "reason": _INTERRUPTED, "unstarted": True}
                await call("POST", "/work/release", encoded(release), timeout=_CLEANUP_TIMEOUT)

    async def jobs(
        self, *queues: str, types: Sequence[str] = (), lease: Seconds | None = None, **ability: Unpack[Ability]
    ) -> AsyncIterator[AsyncClaimed]:
        """Claim one job after the other, for ever: `async for job in client.jobs("mail")`.

        A job that the loop hasn't ended is complete when it asks for the next one. When the loop is left, by `break` or by an
        error, the job is requeued as a lost attempt; `async with job` says what became of it.
        """
        job = None
        while True:
            job = await self._job_after(job, *queues, types=types, lease=lease, **ability)
            try:
                yield job
            except GeneratorExit:
                job._leave()
                raise

    async def _job_after(self, last: AsyncClaimed | None, *queues: str, **claim: Any) -> AsyncClaimed:
        """Complete the last job of a loop unless it has ended, and wait for the next one."""
        claimed: list[AsyncClaimed] = []
        if last is not None:
            last._mark_done()
        if last is not None and not last.is_settled and last.lost is None:
            try:
                asked = self._as_claim(queues, **claim)
                claimed = await self._with_results(
                    self._hold(asked, await self._end_and_claim(last, StoredResult(), None, asked))
                )
            except StaleToken:
                last.lost = "lost"
        while not claimed:
            claimed = await self.claim(*queues, wait=_WAIT_MAX, **claim)
        claimed[0]._is_scoped = True
        return claimed[0]

    async def _pages(self, path: str, key: str, *query: str, limit: int | None = None) -> builtins.list[dict[str, Any]]:
        """Return the entries of a paginated list."""
        found: list[dict[str, Any]] = []
        after = ""
        while limit is None or len(found) < limit:
            size = _PAGE_MAX if limit is None else min(limit - len(found), _PAGE_MAX)
            response = await self._request("GET", f"{path}?" + "&".join(filter(None, [*query, f"limit={size}", after])))
            found += response[key]
            if response.get("next") is None:
                break
            after = f"after={quote(str(response['next']), safe='')}"
        return found

    async def queues(self) -> builtins.list[Queue]:
        """Return all queues, by name."""
        return [Queue.of(it) for it in await self._pages("/queues", "queues")]

    async def queue(self, name: str) -> Queue | None:
        """Return a queue with its counts and settings, or `None` if it doesn't exist."""
        try:
            return Queue.of(await self._request("GET", queue_path(name)))
        except NotFound:
            return None

    async def set_queue(self, name: str, **settings: Unpack[QueueSettings]) -> Queue:
        """Create or configure a queue. Other settings stay unchanged."""
        return Queue.of(await self._request("PUT", queue_path(name), as_settings(settings) | {"request_id": new_id()}))

    async def pause_queue(self, name: str, duration: Seconds | None = None) -> None:
        """Pause a queue: it accepts jobs, but workers get none. With `duration`, the queue must exist, and resumes itself."""
        if duration is None:
            await self.set_queue(name, paused=True)
        else:
            body = {"for_ms": milliseconds("duration", duration), "request_id": new_id()}
            await self._request("POST", f"{queue_path(name)}/pause", body)

    async def resume_queue(self, name: str) -> None:
        """Resume a paused queue."""
        await self._request("POST", f"{queue_path(name)}/resume", {"request_id": new_id()})

    async def list(
        self, *, limit: int | None = None, order: Literal["oldest", "newest"] = "oldest", **filter: Unpack[JobFilter]
    ) -> builtins.list[Job]:
        """Return the jobs that meet the conditions: all of them, or the first `limit`."""
        return [Job.of(it) for it in await self._pages("/work/list", "items", as_query(filter), f"order={order}", limit=limit)]


def _unpickle_client(settings: Settings, node_id: str | None) -> AsyncClient:
    client = AsyncClient.__new__(AsyncClient)
    client._set_up(settings, node_id)
    return client


def _reworded(refusal: InvalidArgument) -> InvalidArgument:
    return InvalidArgument(refusal.status, refusal._body | {"error": with_option_names(str(refusal))})


def _refusal(index: int, item: dict[str, Any]) -> ApiError:
    """Return the error of one item, which its caller knows nothing of."""
    details = dict(item.get("details") or {})
    field = str(details.pop("field", "")).removeprefix(f"items[{index}]").removeprefix(".")
    details.pop("index", None)
    message = with_option_names(str(item["error"]))
    return api_error(
        _STATUS.get(str(item["code"]), 400), item | {"error": message, "details": details | ({"field": field} if field else {})}
    )
