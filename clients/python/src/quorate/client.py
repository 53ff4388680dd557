"""The client for programs that wait."""

import builtins
import os
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import cached_property, partial
from types import TracebackType
from typing import Any, Literal, NoReturn, Self, Unpack, cast, overload

from ._child_batches import AsyncBatch
from ._child_outcomes import Children, blocking
from ._context import _current
from ._dependencies import read_omitted
from ._handles import AsyncAdded, AsyncClaimed, points_to_handle
from ._io import BlockingIO, in_a_loop, run
from ._options import checks_options
from ._step_options import StepOptions
from ._tracing import Tracer
from .aio import AsyncClient
from .bulk import ErrorGroup, JobChanges, JobFilter
from .children import Counts, DescribesJobs, JobDescription
from .jobs import Ability, Dependency, Job, JobOptions, Seconds
from .queues import Queue, QueueSettings
from .saved import Message, Saved
from .schedules import Schedule, ScheduleOptions


@points_to_handle
class Added:
    """A job that was added."""

    def __init__(self, added: AsyncAdded) -> None:
        self._added = added
        #: The job's id. After a merged add (`unique`), it is the id of the job that was there.
        self.id = added.id
        #: Whether it was there before.
        self.is_duplicate = added.is_duplicate

    def wait(self, timeout: Seconds | None = None) -> Job:
        """Return the job once it has ended. Raises `TimeoutError` when it has not by then."""
        return run(self._added.wait(timeout))

    def result(self, timeout: Seconds | None = None) -> Any:
        """Return what the job produced. Raises `JobEnded` unless it completed, and `LookupError` if the result is missing."""
        return run(self._added.result(timeout))

    def __repr__(self) -> str:
        return repr(self._added)


class Batch(Added, Children[Any]):
    """A job that ends when all its children have ended. It completes with its counts, or else it fails."""

    _added: AsyncBatch

    def __init__(self, batch: AsyncBatch) -> None:
        Added.__init__(self, batch)
        Children.__init__(self, batch)

    @property
    def output(self) -> Counts:
        """The handle itself, but with the type of the result: `other.add(batch.output)` does what `other.add(batch)` does."""
        return cast(Counts, self)

    def result(self, timeout: Seconds | None = None) -> Counts:
        """Return the counts once all children have completed. Raises `JobEnded` when the batch didn't complete."""
        return run(self._added.result(timeout))

    def results(self, timeout: Seconds | None = None) -> Iterator[Any]:
        """Wait for the batch's end, then do what `Children.results` does. Raises `JobEnded` if it was cancelled."""
        return blocking(self._added.results(timeout))


class Claimed:
    """A job that this client holds, until it ends it or loses it."""

    def __init__(self, claimed: AsyncClaimed) -> None:
        self._claimed = claimed
        self.id, self.queue, self.type = claimed.id, claimed.queue, claimed.type
        #: Its share (tenant key). `None` if it has none.
        self.share = claimed.share
        #: What it was added with.
        self.payload = claimed.payload
        #: Which attempt this is, from 1.
        self.attempt = claimed.attempt
        #: The fencing token: a store that takes only the greatest is safe from late writes.
        self.token = claimed.token

    @cached_property
    def job(self) -> Job:
        """The job as it was claimed."""
        return self._claimed.job

    @property
    def lost(self) -> str | None:
        """Why the job is no longer this client's: `lost`, `cancel_requested` or `expired`; `None` while it is."""
        return self._claimed.lost

    @property
    def dependencies(self) -> list[Dependency]:
        """What has become of the jobs that it depends on. Only a claim with `dependencies=True` asks for it."""
        if isinstance(self._claimed._client._io, BlockingIO):
            run(read_omitted(self._claimed))
        return self._claimed.dependencies

    def complete(self, result: Any = None, *, then: Iterable[Mapping[str, Any]] = ()) -> None:
        """End the job as completed, and add the jobs that follow from it in the same step.

        Each of `then` has a `payload` and the options of `add`. Raises `StaleToken` when the job was lost.
        A result that can't be stored is omitted.
        """
        run(self._claimed.complete(result, then=then))

    def fail(
        self,
        error: str,
        *,
        retry: bool = True,
        retry_in: Seconds | None = None,
        pause_share: Seconds | None = None,
        pause_queue: Seconds | None = None,
    ) -> None:
        """End the attempt. The job is tried again after its backoff or `retry_in`, unless `retry` is false.

        `pause_share` and `pause_queue` are as for `release`.
        """
        run(self._claimed.fail(error, retry=retry, retry_in=retry_in, pause_share=pause_share, pause_queue=pause_queue))

    def release(
        self,
        delay: Seconds = 0,
        *,
        pause_share: Seconds | None = None,
        pause_queue: Seconds | None = None,
        reason: str | None = None,
        unstarted: bool = False,
    ) -> None:
        """Requeue the job, to run again after `delay`. The attempt does not count.

        With `pause_share`, no job of this job's share and queue starts for that long, up to 24 hours. `pause_queue` does
        the same for the whole queue. The job's history shows `reason`. Set `unstarted` only if no work on the job has begun:
        the claim then doesn't count against rate limits.
        """
        run(self._claimed.release(delay, pause_share=pause_share, pause_queue=pause_queue, reason=reason, unstarted=unstarted))

    def progress(self, progress: Any) -> None:
        """Report how far the job is: any JSON of up to 256 KiB."""
        self._claimed.progress(progress)

    def log(self, text: object) -> None:
        """Add a line to the job's output, which `queue logs` shows. It is sent in the background."""
        self._claimed.log(text)

    def step[**P, T](self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """In a workflow, call a function and save its result. Later runs get that result without the call.

        The return annotation converts the result, as for a task. If the worker dies before the save, the function runs again.
        A step that raises is retried, and then raises `StepFailed`.
        """
        workflow = self._claimed._use_workflow("step")
        return cast(T, self._run_step(workflow.step(name, partial(function, *args, **kwargs), is_async=False)))

    def _run_step(self, step: Coroutine[Any, Any, Any]) -> Any:
        """Run a step. The threads of a pool don't inherit the current job, so it is set here."""
        if _current.get() is not None:
            return run(step)
        outer = _current.set(self)
        try:
            return run(step)
        finally:
            _current.reset(outer)

    def checkpoint(self, value: Any) -> None:
        """Save how far the job is, in place of its last checkpoint: JSON, a dataclass or a model, of up to 256 KiB."""
        run(self._claimed.checkpoint(value))

    @overload
    def last_checkpoint(self) -> Any: ...
    @overload
    def last_checkpoint[T](self, *, type: builtins.type[T]) -> T | None: ...
    def last_checkpoint(self, *, type: Any = None) -> Any:
        """Return the last checkpoint, as JSON or converted to `type`; `None` if there is none."""
        return run(self._claimed.last_checkpoint(type=type))

    def sleep(self, name: str, duration: Seconds | datetime) -> None:
        """Release a workflow for this long, or until this time. Its function then starts again, and passes this call."""
        run(self._claimed.sleep(name, duration))

    def wait_for(self, name: str, *_args: object, **_options: object) -> NoReturn:
        """Fail the job, because `receive` has replaced this method. An `AttributeError` could be caught."""
        self._claimed.wait_for(name)

    @checks_options
    def options(self, *, max_attempts: int | None = None, result: bool = True) -> StepOptions:
        """Set options for a workflow's step: `job.options(max_attempts=5).step(…)`. With `result=False`, it returns `None`."""
        return StepOptions(self._claimed.options(max_attempts=max_attempts, result=result), self._run_step)

    @overload
    def receive(
        self, name: str, topics: str | Sequence[str], timeout: Seconds | None = None, *, close: bool = False
    ) -> Message[Any]: ...
    @overload
    def receive[T](
        self,
        name: str,
        topics: str | Sequence[str],
        timeout: Seconds | None = None,
        *,
        close: bool = False,
        type: builtins.type[T],
    ) -> Message[T]: ...
    def receive(
        self, name: str, topics: str | Sequence[str], timeout: Seconds | None = None, *, close: bool = False, type: Any = None
    ) -> Message[Any]:
        """Return a workflow's oldest message of these topics. Raises `WaitTimedOut`.

        Until a message comes, the job is released. Its function then starts again.
        With `close`, a timeout makes the job reject further messages, so it can end without losing any.
        """
        return run(self._claimed.receive(name, topics, timeout, close=close, type=type))

    @overload
    def call[**P, T](self, name: str, task: DescribesJobs[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    @overload
    def call[T](self, name: str, job: JobDescription[T], /) -> T: ...
    @overload
    def call(self, name: str, job: Mapping[str, Any], /) -> Any: ...
    def call(self, name: str, task: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Run a task or a job's description as a workflow's child, and return its result. Raises `ChildFailed`.

        Until the child ends, the job is released. Later runs get the same outcome, whatever their arguments.
        """
        return run(self._claimed.call(name, task, *args, **kwargs))

    @overload
    def gather[T](
        self, name: str, jobs: Iterable[JobDescription[T]], timeout: Seconds | None = None, *, allow_failures: bool = False
    ) -> Children[T]: ...
    @overload
    def gather(
        self, name: str, jobs: Iterable[Mapping[str, Any]], timeout: Seconds | None = None, *, allow_failures: bool = False
    ) -> Children[Any]: ...
    def gather(
        self, name: str, jobs: Iterable[Mapping[str, Any]], timeout: Seconds | None = None, *, allow_failures: bool = False
    ) -> Children[Any]:
        """Run `task.job(…)` descriptions as a workflow's children, and release the job until all of them have ended.

        Raises `ChildFailed` unless `allow_failures` is set. After `timeout`, it cancels them and raises `WaitTimedOut`.
        """
        return Children(run(self._claimed.gather(name, jobs, timeout, allow_failures=allow_failures)))

    def restart(self, state: Any = None) -> NoReturn:
        """Start a workflow again without its steps and waits. `last_checkpoint` then returns `state`. Unread messages stay."""
        run(self._claimed.restart(state))

    @property
    def restarts(self) -> int:
        """How often this workflow has restarted. An idempotency key must include it."""
        return self._claimed.restarts

    def __enter__(self) -> Self:
        self._claimed._is_scoped = True
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> bool | None:
        """End the job: completed, or failed with the error of the block, which goes on. A suspension only leaves the block."""
        return run(self._claimed._end_with(error))

    def __repr__(self) -> str:
        return repr(self._claimed)


class Client:
    """The queue. Threads share it, and what they ask for at the same time goes out together.

    `addresses` are base URLs, by default those in `QUEUE_ADDR`. `timeout` is how long one call may take in all, with its
    repeats, in seconds; `patience`, how long it goes on while no server is reached at all. `node_id` names it as a worker.
    `access_token_file` has the access token, and is read again when the servers refuse that: so it can be replaced.
    `ca_file` is the file with the CA's certificate if a proxy ends HTTPS, or `system` for the CAs of the operating system.
    It may be made anywhere, and each process that uses it has connections of its own.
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
        self._client = AsyncClient(
            addresses,
            access_token=access_token,
            access_token_file=access_token_file,
            timeout=timeout,
            patience=patience,
            node_id=node_id,
            ca_file=ca_file,
        )._blocking()

    @property
    def _tracers(self) -> dict[str, Tracer]:
        return self._client._tracers

    @classmethod
    def _of(cls, client: AsyncClient) -> Client:
        """Return a client that holds the same jobs as one for asyncio."""
        made = cls.__new__(cls)
        made._client = client._blocking()
        return made

    def __reduce__(self) -> tuple[Any, ...]:
        """Let it cross to another process, as an argument of `multiprocessing` does."""
        return Client._of, (self._client,)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """End its connections. Jobs that it still holds go to others, as failed attempts."""
        run(self._client.close())

    def call(self, method: str, path: str, body: Mapping[str, Any] | None = None, *, waits: float = 0.0) -> dict[str, Any]:
        """Make any call of the HTTP API, and return its response. A call that writes needs its identity in `body`."""
        return run(self._client.call(method, path, body, waits=waits))

    def add(self, payload: Any = None, **options: Unpack[JobOptions]) -> Added:
        """Add a job. `payload` is any JSON of up to 1 MiB."""
        return Added(run(self._client.add(payload, **options)))

    def add_all(
        self, payloads: Iterable[Any], *, progress: bool = False, **options: Unpack[JobOptions]
    ) -> builtins.list[Added]:
        """Add a job for each payload, with the same options, and show a bar if asked to. One that fails stops the rest."""
        return [Added(it) for it in run(self._client.add_all(payloads, progress=progress, **options))]

    def start_batch(self, jobs: Iterable[Mapping[str, Any]], *, id: str | None = None) -> Batch:
        """Add up to a million `task.job(…)` descriptions, or dicts with a `payload` and options, as the children of one job.

        The same call with the same `id` continues an interrupted batch. Raises `IdConflict` if its items differ.
        """
        return Batch(run(self._client.start_batch(jobs, id=id)))

    def batch(self, id: str) -> Batch:
        """Return the handle of a batch, without a request. Its results are plain JSON."""
        return Batch(self._client.batch(id))

    def get(self, id: str) -> Job | None:
        """Return a job as it stands; `None` when there is none of that id."""
        return run(self._client.get(id))

    def wait(self, id: str, timeout: Seconds | None = None) -> Job:
        """Return a job once it has ended. Raises `TimeoutError` when it has not by then."""
        return run(self._client.wait(id, timeout))

    def wait_all(self, jobs: Iterable[Added | str], *, progress: bool = False) -> builtins.list[Job]:
        """Return all these jobs once they have ended, in their order, and show a bar if asked to."""
        ids = [job if isinstance(job, str) else job.id for job in jobs]
        # Many calls that wait at a time: an event loop for the length of this one does that best, in a thread of its own.
        return in_a_loop(lambda: self._client._for_event_loop().wait_all(ids, progress=progress))

    def why(self, id: str) -> builtins.list[str]:
        """Return what keeps a job from a worker, in words."""
        return run(self._client.why(id))

    def cancel(self, id: str) -> None:
        """End a job that has not ended. Its worker is notified."""
        run(self._client.cancel(id))

    def retry(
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
        run(self._client.retry(id, ignore_dependencies=ignore_dependencies, fresh=fresh, from_=from_, only=only, force=force))

    def signal(self, *_args: object, **_options: object) -> NoReturn:
        """Raise an error that names the replacements."""
        self._client.signal()

    def wake(self, id: str, name: str) -> None:
        """End a workflow's sleep early. Raises `WrongState` if the job hasn't reached that sleep, or if its time is over."""
        run(self._client.wake(id, name))

    def send(self, id: str, topic: str, value: Any = None, *, key: str | None = None) -> bool:
        """Add a message to a workflow's mailbox, for its `receive`. Returns `False` if the job already knows this `key`.

        Raises `QueueFull` if the mailbox stays full, and `WrongState` if it is closed or the job has ended.
        """
        return run(self._client.send(id, topic, value, key=key))

    def saved(self, id: str) -> Saved:
        """Return the values that a job has saved. Raises `NotFound`."""
        return run(self._client.saved(id))

    def logs(self, id: str, *, tail: int | None = None, last: bool = False) -> str:
        """Return a job's output: of all attempts or the `last`, whole or its last `tail` lines. Raises `NotFound`."""
        return run(self._client.logs(id, tail=tail, last=last))

    def delete_logs(self, id: str) -> builtins.list[str]:
        """Delete a job's output. Returns the servers that didn't respond, and may still have it."""
        return run(self._client.delete_logs(id))

    def change(self, id: str, **changes: Unpack[JobChanges]) -> None:
        """Change a job that nobody holds."""
        run(self._client.change(id, **changes))

    def count(self, **filter: Unpack[JobFilter]) -> int:
        """Return how many jobs meet the conditions."""
        return run(self._client.count(**filter))

    def errors(self, **filter: Unpack[JobFilter]) -> builtins.list[ErrorGroup]:
        """Return what jobs failed with, up to 100 different errors, those of the most jobs first."""
        return run(self._client.errors(**filter))

    def retry_all(self, *, ignore_dependencies: bool = False, **filter: Unpack[JobFilter]) -> int:
        """Put back the jobs that failed, or have ended in another `state`, and return how many.

        Jobs whose expired or dead-lettered dependency is gone are skipped, unless `ignore_dependencies` is set.
        Raises `QueueFull` when a queue can't take more of them.
        """
        return run(self._client.retry_all(ignore_dependencies=ignore_dependencies, **filter))

    def cancel_all(self, **filter: Unpack[JobFilter]) -> int:
        """End the jobs that have not ended, and return how many. Their workers are notified."""
        return run(self._client.cancel_all(**filter))

    def discard_all(self, **filter: Unpack[JobFilter]) -> int:
        """Erase the jobs that failed, or have ended in another `state`, and return how many.

        With another `state`, it also erases archived jobs. If a server's archive couldn't be searched, it erases the rest,
        and raises `ApiError` with `details["unsearched"]` and `details["count"]`. Repeat the call when that server is back.
        """
        return run(self._client.discard_all(**filter))

    def change_all(self, changes: JobChanges, **filter: Unpack[JobFilter]) -> int:
        """Change the jobs that nobody holds, and return how many: `change_all({"priority": 80}, queue="mail")`.

        Raises `QueueFull` when a queue can't take more of them.
        """
        return run(self._client.change_all(changes, **filter))

    def set_schedule(self, name: str, payload: Any = None, **options: Unpack[ScheduleOptions]) -> Schedule:
        """Have jobs added at certain times, from now on as this says: `set_schedule("report", cron="0 3 * * *")`."""
        return run(self._client.set_schedule(name, payload, **options))

    def schedules(self) -> builtins.list[Schedule]:
        """Return all schedules, by name."""
        return run(self._client.schedules())

    def schedule(self, name: str, *, times: int = 1) -> Schedule | None:
        """Return a schedule with so many of its coming times, up to 100; `None` when there is none of that name."""
        return run(self._client.schedule(name, times=times))

    def pause_schedule(self, name: str) -> None:
        """Have a schedule add no jobs until it is resumed, or set again."""
        run(self._client.pause_schedule(name))

    def resume_schedule(self, name: str) -> None:
        """Have a schedule add jobs again, from its next time on."""
        run(self._client.resume_schedule(name))

    def run_schedule(self, name: str) -> Added:
        """Add a job of a schedule now, besides those that come at its times."""
        return Added(run(self._client.run_schedule(name)))

    def delete_schedule(self, name: str) -> None:
        """End a schedule. The jobs that it has added stay."""
        run(self._client.delete_schedule(name))

    def claim(
        self,
        *queues: str,
        types: Sequence[str] = (),
        max: int | None = None,
        wait: Seconds = 0,
        lease: Seconds | None = None,
        **ability: Unpack[Ability],
    ) -> builtins.list[Claimed]:
        """Claim up to `max` jobs (default: 1), strictly in the order of `queues`; of all that are not private if none is named.

        Waits up to `wait` for the first of them. Their leases are kept until they are ended, or this client is gone.
        """
        claimed = run(self._client.claim(*queues, types=types, max=max, wait=wait, lease=lease, **ability))
        return [Claimed(it) for it in claimed]

    def jobs(
        self, *queues: str, types: Sequence[str] = (), lease: Seconds | None = None, **ability: Unpack[Ability]
    ) -> Iterator[Claimed]:
        """Claim one job after the other, for ever: `for job in client.jobs("mail")`.

        A job that the loop hasn't ended is complete when it asks for the next one. When the loop is left, by `break` or by an
        error, the job is requeued as a lost attempt; `with job` says what became of it.
        """
        job = None
        while True:
            job = run(self._client._job_after(job, *queues, types=types, lease=lease, **ability))
            try:
                yield Claimed(job)
            except GeneratorExit:
                job._leave()
                raise

    def queues(self) -> builtins.list[Queue]:
        """Return all queues, by name."""
        return run(self._client.queues())

    def queue(self, name: str) -> Queue | None:
        """Return a queue with its counts and settings, or `None` if it doesn't exist."""
        return run(self._client.queue(name))

    def set_queue(self, name: str, **settings: Unpack[QueueSettings]) -> Queue:
        """Create or configure a queue. Other settings stay unchanged."""
        return run(self._client.set_queue(name, **settings))

    def pause_queue(self, name: str, duration: Seconds | None = None) -> None:
        """Pause a queue: it accepts jobs, but workers get none. With `duration`, the queue must exist, and resumes itself."""
        run(self._client.pause_queue(name, duration))

    def resume_queue(self, name: str) -> None:
        """Resume a paused queue."""
        run(self._client.resume_queue(name))

    def list(
        self, *, limit: int | None = None, order: Literal["oldest", "newest"] = "oldest", **filter: Unpack[JobFilter]
    ) -> builtins.list[Job]:
        """Return the jobs that meet the conditions: all of them, or the first `limit`."""
        return run(self._client.list(limit=limit, order=order, **filter))
