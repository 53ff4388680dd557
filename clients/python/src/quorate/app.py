"""Functions whose calls are jobs."""

import asyncio
import functools
import inspect
import os
import sys
import threading
import time
import warnings
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict
from importlib import import_module
from inspect import Parameter
from typing import Any, Protocol, Self, Unpack, cast, overload

from . import _testing
from ._child_items import PARENT_TAG
from ._child_outcomes import AsyncChildren, Children
from ._context import _current, running_job
from ._definitions import HookRegistry, ModuleLoad, is_same, name_of, variables_of_main
from ._dependencies import REFERENCE, dependencies, filled, items_of, load, references, send_around
from ._handles import AsyncAdded, AsyncClaimed, _without_payload
from ._hooks import Hook, has_django, keep_transactions, outcome, surround, surround_async
from ._inline import InlineClient, InlineJob, finish
from ._io import has_loop, run
from ._lifecycle import WorkerHook
from ._logs import log_for, log_to_terminal
from ._on_commit import add_on_commit
from ._options import advice_for, check_options, checks_options, points_to, warn_ignored
from ._outbox import OutboxId, ResultReference, check_dependency, insert, insert_async, outbox_json
from ._output_capture import capture_output
from ._path import changed_names
from ._results import StoredResult, stored
from ._signatures import bound, by_parameter, kind_of, signature_of
from ._tags import COST_TAG
from ._task_schedules import is_scheduled, setting_schedules
from ._tracing import Tracer, with_trace_tags
from ._validation import problem_of
from ._values import ValueCodec
from .aio import AsyncClient
from .children import Counts, JobDescription
from .client import Added, Claimed, Client
from .errors import Refuse
from .jobs import Ability, Job, JobOptions, Seconds, check_ability, merged_options, milliseconds
from .schedules import ScheduleOptions
from .worker import QUEUES_MAX, TYPES_MAX, Worker, is_coroutine_function, refuse_generator

#: The longest delay of a job without a task, s, and for how many missing tasks the releases are counted.
_UNKNOWN_DELAY_MAX, _UNKNOWN_TYPES_MAX = 60, 1000
#: How long an `async` failure hook is awaited, and after how long an event loop counts as blocked, s.
_FAILURE_HOOK_TIMEOUT, _BLOCKED_AFTER = 60, 0.5
_TASK_OPTIONS = (*ScheduleOptions.__annotations__, "workflow", "changed", "strict")
_DEFINITION_OPTIONS = set(_TASK_OPTIONS) - JobOptions.__annotations__.keys()
_WORKER_OPTIONS = ("queues", "exclude_queues", "concurrency", "drain", "burst", "log_level", "liveness_file")
_ADD_INSTEAD = "call its `add` instead; in a test, do so within `with app.inline():`"


class AddedTask[R](Added):
    """A call that was added as a job."""

    def __init__(self, added: AsyncAdded, values: ValueCodec) -> None:
        super().__init__(added)
        self._values, added._returns_none = values, values.is_none

    @property
    def output(self) -> R:
        """The handle itself, but with the type of the result: `other.add(job.output)` does what `other.add(job)` does."""
        return cast(R, self)

    def result(self, timeout: Seconds | None = None) -> R:
        """Return what the function returned. Raises `JobEnded` when the job didn't complete."""
        return cast(R, self._values.load(super().result(timeout)))


class AsyncAddedTask[R](AsyncAdded):
    """A call that was added as a job, for asyncio."""

    def __init__(self, added: AsyncAdded, values: ValueCodec) -> None:
        super().__init__(added._client, added.id, is_duplicate=added.is_duplicate)
        self._values, self._returns_none = values, values.is_none

    @property
    def output(self) -> R:
        """The handle itself, but with the type of the result: `other.add(job.output)` does what `other.add(job)` does."""
        return cast(R, self)

    async def result(self, timeout: Seconds | None = None) -> R:
        """Return what the function returned. Raises `JobEnded` when the job didn't complete."""
        return cast(R, self._values.load(await super().result(timeout)))


@points_to(
    {
        "delay enqueue send defer": "`task.add(…)`, or `task.options(delay=60).add(…)` to run it 60 seconds later",
        "apply_async send_with_options using set": "`task.options(delay=60).add(*args, **kwargs)`; the delay is in seconds",
        "delay_on_commit apply_async_on_commit": "`task.add_on_commit(…)`",
        "s si signature subtask": (
            "`second.add(first.add(…))` for a chain, `[task.add(it) for it in items]` for a group, "
            "or `functools.partial(task.add, …)` for a prepared call"
        ),
        "map starmap chunks": "`[task.add(it) for it in items]`",
        "apply run": "`task(…)`, or `task.add(…)` within `with app.inline():`",
        "retry": '`raise quorate.Retry("reason", after=60)`',
        "request": "`quorate.current_job()`",
        "update_state": "`quorate.current_job().progress(…)`",
        "name": "`task.type`",
    }
)
class Task[**P, R, C]:
    """A function of an `App`. Calling it calls the function; `add` has a worker do so.

    The job's payload is a JSON object with the arguments by name, so that other languages can add such jobs, and read them.
    `R` is what its job produces, and `C` what a plain call returns: the same, or the coroutine of an `async` function.
    """

    def __init__(
        self,
        app: App,
        function: Callable[P, C],
        options: ScheduleOptions,
        *,
        workflow: bool = False,
        changed: tuple[str, ...] = (),
    ) -> None:
        refuse_generator(function)
        self._is_workflow, self._changed = workflow, changed
        self._app, self._function, self._options = app, function, options
        self._signature, self._is_async = signature_of(function), is_coroutine_function(function)
        self._module_load = ModuleLoad.current()
        #: The types of its parameters that were looked at, and under `return` that of its result.
        self._kinds: dict[str, ValueCodec] = {}
        functools.update_wrapper(self, function, updated=())
        if not (options.get("type") or hasattr(function, "__name__")):
            raise TypeError(f"{function!r} has no name: give its task a `type`")
        #: The type of its jobs: the function's name, unless the option `type` says otherwise.
        self.type = options["type"] = options.get("type") or function.__name__

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> C:
        """Call the function itself, here and now."""
        if self._is_workflow and getattr(running_job(), "_workflow", None) is None:
            raise RuntimeError(f"{self.type} is a workflow, which only another workflow can call directly: {_ADD_INSTEAD}")
        try:
            return self._function(*args, **kwargs)
        except AttributeError as error:
            if error.obj is None and hasattr(Claimed, error.name or "") and running_job() is None:
                error.add_note(f"`current_job()` is `None` in a direct call of {self.type}: {_ADD_INSTEAD}")
            raise

    def __repr__(self) -> str:
        return f"<task {self.type}>"

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle it by its name, like a function, or else by its app and type."""
        name = getattr(self, "__qualname__", "")
        found = getattr(sys.modules.get(self.__module__), name, None)
        if isinstance(found, Task) and found._kinds is self._kinds:
            return _unpickle_task, (self.__module__, name, self._options)
        return _unpickle_task, (self._app, self.type, self._options)

    def _name_problem(self, *, with_queue: bool = True) -> str | None:
        """Return why a server would refuse the task's type or queue, or `None`."""
        if problem := problem_of("work_type", self.type):
            return f"the task {name_of(self._function)} needs another `type`: {self.type!r} {problem}"
        if with_queue and (problem := problem_of("queue", queue := self._options.get("queue"))):
            return f"the task {name_of(self._function)} needs another `queue`: {queue!r} {problem}"
        return None

    def options(self, **options: Unpack[JobOptions]) -> Self:
        """Return the task with other options for its jobs: `send.options(delay=60).add("a@example.org")`."""
        for name in options:
            if name in ("cron", "every"):
                raise TypeError(f"`{name}` belongs in `@app.task(…)` or `set_schedule`; in `options(…)`, it schedules nothing")
            if name in _DEFINITION_OPTIONS:
                raise TypeError(f"`{name}` belongs in `@app.task(…)`, not in `options(…)`")
        check_options(options, JobOptions.__annotations__, "a job")
        return self._with(merged_options(self._options, options))

    def _with(self, options: Mapping[str, Any]) -> Self:
        other = object.__new__(type(self))
        other.__dict__ |= self.__dict__ | {"_options": options}
        return other

    def add(self, /, *args: P.args, **kwargs: P.kwargs) -> AddedTask[R]:
        """Add a call as a job. Raises `TypeError` or `ValueError` for an argument that wouldn't arrive as it is.

        An argument may be an added job or a list of them. The new job waits for those, and its function gets their results.
        """
        return AddedTask(run(self._app._add(self._app.client._client, self._job(args, kwargs))), self._values("return"))

    def add_on_commit(self, /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Add a call when the transaction of Django's default database commits, or at once outside a transaction.

        The arguments and options are checked now, so an error still rolls the transaction back. With `App(outbox=True)`, the
        job is part of the transaction, so that no crash or outage can lose it.
        """
        if not has_django():
            raise RuntimeError(
                "add_on_commit requires Django: with other libraries, call `add` after the commit, or `add_in_transaction`"
            )
        add_on_commit(self._app, self._job(args, kwargs), "default")

    def add_in_transaction(self, connection: Any, /, *args: P.args, **kwargs: P.kwargs) -> OutboxId[R]:
        """Insert a call into the outbox, and return the job's id. `queue outbox relay` adds the job once you have committed.

        `connection` is a session or connection of SQLAlchemy, psycopg or Django.
        """
        if self._app._is_inline:
            job_id = self.add(*args, **kwargs).id
        else:
            job_id = insert(self._app, connection, self._job(args, kwargs))
        return OutboxId._of(job_id, self._options.get("unique"))

    async def add_in_transaction_async(self, connection: Any, /, *args: P.args, **kwargs: P.kwargs) -> OutboxId[R]:
        """Like `add_in_transaction`, for an asynchronous session or connection of SQLAlchemy, psycopg or asyncpg."""
        if self._app._is_inline:
            job_id = (await self.add_async(*args, **kwargs)).id
        else:
            job_id = await insert_async(self._app, connection, self._job(args, kwargs))
        return OutboxId._of(job_id, self._options.get("unique"))

    def outbox_json(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Return a call as JSON text, for your own `INSERT` into the outbox's column `job`."""
        return outbox_json(self.job(*args, **kwargs))

    async def add_async(self, /, *args: P.args, **kwargs: P.kwargs) -> AsyncAddedTask[R]:
        """Add a call as a job, for asyncio."""
        return AsyncAddedTask(await self._app._add(self._app.async_client, self._job(args, kwargs)), self._values("return"))

    def job(self, /, *args: P.args, **kwargs: P.kwargs) -> JobDescription[R]:
        """Return a call's payload and options, for `job.gather`, `start_batch`, `Client.add` or `then` of `job.complete`."""
        job: JobDescription[R] = JobDescription(self._app._tagged(self._job(args, kwargs)))
        job._codec = self._values("return")
        return job

    def _job(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        options: dict[str, Any] = {name: it for name, it in self._options.items() if name in JobOptions.__annotations__}
        given = options.get("depends_on") or ()
        needs = [given] if isinstance(given, str) or not isinstance(given, Iterable) else list(given)
        payload: dict[str, Any] = {}
        try:
            arguments = self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"{self.type}: {error}{self._call_advice(kwargs)}") from None
        needs += [it for name in arguments for it in items_of(arguments[name], self._is_rest(name)).values() if _is_job(it)]
        for dependency in needs:
            check_dependency(dependency)
        for name, value in arguments.items():
            payload[name] = self._send(name, value, needs)
        return options | ({"depends_on": needs} if needs else {}) | {"payload": payload}

    def _call_advice(self, names: Iterable[str]) -> str:
        """Explain a call that doesn't fit the function, if it looks like a call in Celery."""
        for name in names:
            if name not in self._signature.parameters and (advice := advice_for(name, JobOptions.__annotations__)):
                return f". Job options go in `task.options(…).add(…)`; for {name!r}, {advice}"
        return ". Instead of `self`, use `quorate.current_job()`" if "self" in self._signature.parameters else ""

    def _is_rest(self, name: str) -> bool:
        return self._signature.parameters[name].kind is Parameter.VAR_KEYWORD

    def _values(self, name: str) -> ValueCodec:
        """Return the type of a parameter, or with `return` that of the result."""
        if name not in self._kinds:
            kind = kind_of(self._function, self._signature, name)
            try:
                self._kinds[name] = ValueCodec.of_result(kind) if name == "return" else ValueCodec(kind)
            except TypeError as error:
                raise TypeError(f"{self.type}, parameter `{name}`: {error}") from None
        return self._kinds[name]

    def _send(self, name: str, value: Any, needs: list[Any]) -> Any:
        """Return an argument as JSON, with references in place of jobs."""
        values, is_rest = self._values(name), self._is_rest(name)
        if self._signature.parameters[name].kind is Parameter.VAR_POSITIONAL:
            value = list(value)
        jobs = (
            {position: {REFERENCE: it.id} for position, it in items_of(value, is_rest).items() if _is_job(it)} if needs else {}
        )
        try:
            if None in jobs:
                return jobs[None]
            sent = send_around(values, filled(value, dict.fromkeys(jobs))) if jobs else values.send(value)
            if needs and set(references(sent, is_rest).values()) & {getattr(it, "id", it) for it in needs}:
                raise ValueError(f"its value would arrive as the result of a job, because it has the key `{REFERENCE}`")
            return filled(sent, jobs)
        except (TypeError, ValueError, RecursionError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"{self.type}, argument `{name}`: {error}") from None

    async def _arguments(self, job: AsyncClaimed) -> inspect.BoundArguments:
        """Return the arguments that a job has, with the results of other jobs in their places."""
        job._result_codec = self._values("return")
        try:
            sent = by_parameter(self._signature, job.payload)
        except TypeError as error:
            raise TypeError(f"{self.type} {error}") from None
        arguments: dict[str, Any] = {}
        for name, value in sent.items():
            values, named = self._values(name), references(value, self._is_rest(name))
            others = await dependencies(job, named, with_types=self._app._converts_results()) if named else {}
            try:
                arguments[name] = load(values, value, others, self._app._result_type)
            except (TypeError, ValueError, Refuse) as error:
                raise (Refuse if isinstance(error, Refuse) else TypeError)(f"{self.type}, argument `{name}`: {error}") from None
        try:
            return bound(self._signature, arguments)
        except TypeError as error:
            raise TypeError(f"{self.type} {error}") from None

    def _do(self, job: Claimed) -> Any:
        with surround(self._app._hooks(job._claimed), job):
            given = run(self._arguments(job._claimed))
            if self._is_workflow:
                call = functools.partial(self._function, *given.args, **given.kwargs)
                value = job._claimed._begin_workflow(self._changed).run(call)
            else:
                value = self._function(*given.args, **given.kwargs)
            if inspect.isawaitable(value):
                value = _wait_for(job._claimed, value)
            return self._result(value)

    async def _do_async(self, job: AsyncClaimed) -> Any:
        async def work() -> Any:
            given = await self._arguments(job)
            if self._is_workflow:
                call = functools.partial(self._function, *given.args, **given.kwargs)
                return self._result(await job._begin_workflow(self._changed).run_async(call))
            return self._result(await cast(Any, self._function(*given.args, **given.kwargs)))

        hooks = self._app._hooks(job)
        return await (surround_async(hooks, job, work) if hooks else work())

    def _result(self, value: Any) -> StoredResult:
        """Convert a function's result. Raises `Refuse` if a decorator has hidden a `yield`, or if it is only a handle."""
        if inspect.isasyncgen(value) or (inspect.isgenerator(value) and value.gi_code.co_name != "<genexpr>"):
            advice = "remove it. To return `results()`, collect them in a list"
            raise Refuse(f"{self.type} returned a generator and did no work, because its function has a `yield`; {advice}")
        if type(value) in (Children, AsyncChildren):
            raise Refuse(f"{self.type} returned its children, which end with it; return a list of their `results()`")
        codec = self._values("return")
        return stored(asdict(value) if isinstance(value, Counts) and not codec.converts else value, codec)


def _is_job(value: Any) -> bool:
    if type(value) is OutboxId:
        raise TypeError("an argument is the id from `add_in_transaction`: pass `id.output` for the result, or `str(id)`")
    return isinstance(value, (Added, AsyncAdded, ResultReference))


def _wait_for(job: AsyncClaimed, begun: Awaitable[Any]) -> Any:
    """Return what comes of an `async` function that a plain decorator has hidden, in the thread that has the hooks."""

    async def go_on() -> Any:
        _current.set(job)
        job._client = blocking._for_event_loop()
        return await outcome(begun)

    blocking = cast(AsyncClient, job._client)
    try:
        if job._loop is None:
            return finish(go_on)()
        ended = asyncio.run_coroutine_threadsafe(go_on(), job._loop)
        job._on_lose = ended.cancel
        return ended.result()()
    finally:
        job._client = blocking


class _TaskDecorator(Protocol):
    @overload
    def __call__[**P, R](self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> Task[P, R, R]: ...


@points_to(
    {
        "send_task": '`app.client.add({"parameter": value}, type="task_name")`',
        "autodiscover_tasks": '`quorate.App(modules=["shop.tasks"])`',
        "conf config_from_object": 'the options of `quorate.App(…)` and `@app.task(queue="mail", cron="30 3 * * *")`',
        "add_periodic_task on_after_configure": '`@app.task(every=30)` or `@app.task(cron="30 3 * * *")`',
        "AsyncResult": "`app.client.get(id)`",
        "control": "`app.client`, as in `app.client.cancel(id)`",
        "start worker_main": "`app.run()`",
    }
)
class App:
    """The tasks of a program: functions whose calls can be jobs, and the workers that do them.

    `addresses`, `access_token`, `access_token_file`, `ca_file` and `timeout` are those of a `Client`, which is made at the
    first use: by then `QUEUE_ADDR` must be set. `modules` are imported when a worker starts, for the tasks in them.
    With `logs`, a job's `print`, its `logging` records and its traceback go into its output, which the job's readers see.
    With `outbox`, `add_on_commit` inserts its job into the table `quorate_outbox` of Django's default database.
    """

    @checks_options
    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        access_token: str | None = None,
        access_token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        modules: Sequence[str] = (),
        logs: bool = False,
        timeout: Seconds | None = None,
        outbox: bool = False,
    ) -> None:
        self._has_outbox = outbox
        #: Whether its workers capture the output of jobs.
        self.logs = logs
        self._timeout = None if timeout is None else milliseconds("timeout", timeout) / 1000
        self._make: Callable[[], AsyncClient] = lambda: AsyncClient(
            addresses,
            access_token=access_token,
            access_token_file=access_token_file,
            ca_file=ca_file,
            timeout=30.0 if self._timeout is None else self._timeout,
        )
        self._modules = [modules] if isinstance(modules, str) else modules
        self._home = sys._getframe(2).f_globals.get("__name__", "")
        self._clients: tuple[AsyncClient, Client] | None = None
        self._tasks: dict[str, Task[Any, Any, Any]] = {}
        self._around: HookRegistry[Hook] = HookRegistry()
        self._tags: HookRegistry[Callable[[], Mapping[str, str]]] = HookRegistry()
        self._on_start: HookRegistry[WorkerHook] = HookRegistry()
        self._on_stop: HookRegistry[WorkerHook] = HookRegistry()
        self._tracers: dict[str, Tracer] = {}
        self._on_failure: HookRegistry[Callable[[Job, BaseException], object]] = HookRegistry()
        #: How many jobs without a task were released, by type.
        self._unknown: Counter[str] = Counter()
        self._unknown_lock = threading.Lock()

    def __reduce__(self) -> Any:
        """Let it cross to another process, which finds it by its name."""
        # An app that a function has made is a variable of the module that called the function.
        for module in dict.fromkeys([self._home, "__main__", *sys.modules]):
            for name, value in list(getattr(sys.modules.get(module), "__dict__", {}).items()):
                if value is self:
                    return _unpickle_app, (module, name, self._modules_of_tasks())
        raise TypeError(f"another process can't find this app: make it a global variable of {self._home}")

    def _modules_of_tasks(self) -> list[str]:
        """Name the modules that have defined tasks: the program may have imported them later than the app."""
        named = dict.fromkeys(task._module_load.module for task in self._tasks.values())
        return [name for name in named if name in sys.modules and name not in ("__main__", "__mp_main__")]

    @property
    def client(self) -> Client:
        """The client that `add` uses, for all that isn't a task's: `app.client.cancel(job.id)`."""
        return self._both_clients()[1]

    @property
    def async_client(self) -> AsyncClient:
        """The client that `add_async` uses."""
        return self._both_clients()[0]

    @property
    def _is_inline(self) -> bool:
        return self._clients is not None and isinstance(self._clients[0], InlineClient)

    @property
    def _outbox_database(self) -> str | None:
        return "default" if self._has_outbox else None

    def _both_clients(self) -> tuple[AsyncClient, Client]:
        if self._clients is None:
            made = self._make()
            made._tracers = self._tracers
            self._clients = made, Client._of(made)
        return self._clients

    def _tagged(self, job: dict[str, Any]) -> dict[str, Any]:
        """Return a job with the tags of the hooks and the tracers. Its own tags take precedence."""
        if not (self._tags.all or self._tracers):
            return job
        tags, own = {name: value for hook in self._tags.all for name, value in hook().items()}, dict(job.get("tags") or {})
        if (parent := running_job()) is not None:
            for name in ("unique", "schedule", PARENT_TAG, COST_TAG):
                if tags.get(name) == parent.job.tags.get(name):
                    tags.pop(name, None)
        tags = with_trace_tags(tags, self._tracers.values())
        return job | {"tags": tags | own} if tags else job

    async def _add(self, client: AsyncClient, job: dict[str, Any]) -> AsyncAdded:
        if not self._tracers:
            return await client.add(**self._tagged(job))
        return await client._add_traced(job["payload"], _without_payload(job), self._tagged)

    @overload
    def task[**P, R](self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def task[**P, R](self, function: Callable[P, R], /) -> Task[P, R, R]: ...
    @overload
    def task(
        self, /, *, workflow: bool = False, changed: Sequence[str] = (), strict: bool = True, **options: Unpack[ScheduleOptions]
    ) -> _TaskDecorator: ...
    def task(
        self,
        function: Any = None,
        /,
        *,
        workflow: bool = False,
        changed: Sequence[str] = (),
        strict: bool = True,
        **options: Unpack[ScheduleOptions],
    ) -> Any:
        """Make a task of the function below: `@app.task`, or `@app.task(queue="mail", max_attempts=5)`.

        With `cron` or `every` it runs by itself as well, with the defaults of its parameters: workers set the schedule, which
        has the task's name, when they start. With `workflow`, it can run steps, sleep, receive messages and restart. A job
        stops instead of leaving the path of its earlier runs, except for the steps in `changed`, which a deploy has added or
        removed. A final `*` matches any ending, and `strict=False` means `changed=["*"]`.
        """
        check_options(options, _TASK_OPTIONS, "a task")
        merged_options({}, options)
        names = changed_names(workflow=workflow, strict=strict, changed=changed)
        if isinstance(function, str):
            raise TypeError(f"a task's name is an option: write `@app.task(type={function!r})`")
        if function is None:
            return lambda function: self._add_task(options, function, workflow, names)
        return self._add_task(options, function, workflow, names)

    def _add_task(
        self, options: ScheduleOptions, function: Callable[..., Any], workflow: bool, changed: tuple[str, ...]
    ) -> Task[Any, Any, Any]:
        task: Task[Any, Any, Any] = Task(self, function, {**options}, workflow=workflow, changed=changed)
        now = self._module_load()
        before = self._tasks.get(task.type, task)
        names = name_of(before._function), name_of(function)
        if not (now.redefines(before._module_load, before._function, function) or is_same(before._function, function)):
            both = f"two different functions {names[0]}" if names[0] == names[1] else f"both {names[0]} and {names[1]}"
            hint = ", or use `functools.wraps` in their decorator" if "<locals>" in names[1] else ""
            raise ValueError(f"{both} are `{task.type}`: give one of them another `type`{hint}")
        if is_scheduled(options):
            try:
                task._signature.bind()
            except TypeError as error:
                raise TypeError(f"{task.type} runs on a schedule, so its parameters need defaults: {error}") from None
        else:
            for name in _DEFINITION_OPTIONS & options.keys() - {"cron", "every"}:
                warn_ignored(name, f"the task {task.type} has no `cron` or `every`")
        if problem := task._name_problem():
            warnings.warn(problem, stacklevel=3)
        self._tasks[task.type] = task
        return task

    def _module_load(self) -> ModuleLoad:
        """Return the module that defines something now. If it is loaded again, forget its earlier tasks and hooks."""
        if (now := ModuleLoad.current()).file is not None:
            self._tasks = {name: it for name, it in self._tasks.items() if not now.repeats(it._module_load)}
            for hooks in (self._around, self._tags, self._on_start, self._on_stop, self._on_failure):
                hooks.forget(now)
        return now

    def around(self, hook: Callable[[Any], Iterator[None]]) -> Callable[[Any], Iterator[None]]:
        """Run a generator function around each job: up to its `yield` before the job's function, and the rest after it.

        It gets the job. What the function raises comes out of the `yield` and goes on from there: a hook can raise another
        error instead, but can't make a failed job a completed one. The first hook is the outermost.
        """
        if not inspect.isgeneratorfunction(hook):
            raise TypeError(f"{hook} needs a `yield`, at which the job's function runs")
        self._around.add(hook, self._module_load())
        return hook

    def tags(self, hook: Callable[[], Mapping[str, str]]) -> Callable[[], Mapping[str, str]]:
        """Give each job that a task adds the tags that a function returns: whose it is, or the trace that it belongs to."""
        self._tags.add(hook, self._module_load())
        return hook

    def on_start[H: WorkerHook](self, hook: H) -> H:
        """Call a plain or `async` function in each worker process before its first claim. An error ends the worker."""
        refuse_generator(hook)
        self._on_start.add(hook, self._module_load())
        return hook

    def on_stop[H: WorkerHook](self, hook: H) -> H:
        """Call a plain or `async` function in each worker process after its last job. An error is logged."""
        refuse_generator(hook)
        self._on_stop.add(hook, self._module_load())
        return hook

    def on_failure[F: Callable[[Job, BaseException], object]](self, hook: F) -> F:
        """Call a plain or `async` function with the job and the exception when a job fails and won't be retried."""
        refuse_generator(hook)
        try:
            with suppress(ValueError):  # A builtin may have no signature.
                signature_of(hook, follow_wrapped=False).bind(None, None)
        except TypeError as error:
            raise TypeError(f"an on_failure hook must take `(job, error)`: {error}") from None
        self._on_failure.add(hook, self._module_load())
        return hook

    def _report_failure(self, job: Job, error: BaseException, loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Run the failure hooks, and log their errors. `loop` is the event loop of the tasks, in another thread."""
        for hook in self._on_failure.all:
            try:
                if inspect.isawaitable(begun := hook(job, error)):
                    wait = functools.partial(asyncio.wait_for, outcome(begun), _FAILURE_HOOK_TIMEOUT)
                    (asyncio.run_coroutine_threadsafe(wait(), loop).result(_FAILURE_HOOK_TIMEOUT) if loop else finish(wait))()
            except Exception:
                log_for(job).exception("job %s: the failure hook %s raised an exception", job.id, name_of(hook))

    @contextmanager
    def inline(
        self,
        *,
        run: bool = True,
        messages: Sequence[tuple[str, Any]] = (),
        previous: Mapping[Any, Callable[..., Any]] | None = None,
    ) -> Iterator[list[Job]]:
        """Have `add` run tasks at once and in this process, until the block ends: for tests that need no server.

        The block gets the list of added jobs. With `run=False`, jobs are only recorded there.
        Sleeps pass at once. A receive without a message times out at once.
        Each workflow's mailbox starts with `messages`, as pairs of topic and value. A workflow is replayed at each wait and
        after its end, and `add` raises `QuorateError` if its calls or its result differ.
        `previous` maps workflows to their functions before a deploy. The old function runs each job to its end, and `add`
        raises `QuorateError` unless the current function can then replay that job.
        A task that fails is tried again without a pause; `add` raises what its last attempt raises. An attempt is the
        last if a job that it added has failed for good. No client of the process, or of a Python program that it starts,
        reaches a server meanwhile, except for that of the fixture `quorate_server`: their calls raise `QuorateError`.
        """
        old = dict(self._previous_version(task, function) for task, function in (previous or {}).items())
        made = InlineClient(self._function_for, self._report_failure, run=run, messages=list(messages), previous=old)
        made._tracers = self._tracers
        before, self._clients = self._clients, (made, Client._of(made))
        try:
            with _testing.instead(""):
                yield made.added
        finally:
            self._clients = before

    def _previous_version(self, task: Any, function: Callable[..., Any]) -> tuple[str, Callable[[Any], Any]]:
        """Return a workflow's type, and what runs its jobs with an earlier function."""
        if not (isinstance(task, Task) and task._is_workflow):
            raise TypeError(f"the keys of `previous` must be tasks with `workflow=True`, got {task!r}")
        function = function._function if isinstance(function, Task) else function
        old: Task[Any, Any, Any] = Task(self, function, {**task._options}, workflow=True)
        return task.type, old._do_async if old._is_async else old._do

    def worker(
        self,
        *,
        queues: Sequence[str] = (),
        concurrency: int = 1,
        drain: Seconds | None = None,
        exclude_queues: Sequence[str] = (),
        burst: bool = False,
        log_level: int | str | None = None,
        liveness_file: str | os.PathLike[str] | None = None,
        **ability: Unpack[Ability],
    ) -> Worker:
        """Return a worker for all tasks, which `run` would run. Without `queues` it takes turns at those that tasks name."""
        options = _claim_options(ability) | {"concurrency": concurrency, "drain": drain, "burst": burst}
        worker = _AppWorker(self, _names(queues), _names(exclude_queues), liveness_file=liveness_file, **options)
        if log_level is not None:
            log_to_terminal(log_level)
        return worker

    def run(
        self,
        *,
        processes: int | None = None,
        jobs_per_process: int | None = None,
        queues: Sequence[str] = (),
        concurrency: int = 1,
        drain: Seconds | None = None,
        exclude_queues: Sequence[str] = (),
        burst: bool = False,
        log_level: int | str | None = None,
        liveness_file: str | os.PathLike[str] | None = None,
        **ability: Unpack[Ability],
    ) -> None:
        """Work on jobs of all tasks until SIGTERM or Ctrl-C, then finish those that are under way.

        `concurrency` is how many jobs a process does at a time; `queues` are claimed from strictly in their order. With
        `processes` that many others do the work: each imports the app, one that ends is replaced, and a task beyond its
        `run_max` ends with its process. `jobs_per_process` requires `processes`: after that many jobs, a fresh process
        takes over. `exclude_queues` are skipped, and `log_level` is a level of `logging`. The rest is as for `Worker`.
        Raises `NotPermitted` when the servers refuse the access token, and `ApiError` if they reject a task's schedule.
        """
        import multiprocessing  # It takes a while, and only workers need it.

        from ._processes import Supervisor

        if getattr(multiprocessing.current_process(), "_inheriting", False):
            return  # A child reads the program again to know its functions: it has work of its own.
        if jobs_per_process is not None and processes is None:
            raise ValueError("jobs_per_process requires processes: set processes=1 or more")
        if processes is not None and sys.platform == "win32":
            raise ValueError(
                "processes doesn't work on Windows, which can't stop child processes gracefully: start several workers instead"
            )
        log_to_terminal(log_level)
        options = _claim_options(ability, "processes", "jobs_per_process")
        options |= {"queues": queues, "exclude_queues": exclude_queues, "concurrency": concurrency, "drain": drain}
        options |= {"burst": burst, "log_level": log_level, "liveness_file": liveness_file}
        worker = self.worker(**options)
        schedules = {name: task._options for name, task in self._tasks.items()}
        runner: Worker | Supervisor = worker
        if processes is None:
            # A notebook has an event loop, and more to lose than a worker.
            worker._owns_process = threading.current_thread() is threading.main_thread() and not has_loop()
        else:
            runner = Supervisor(self, processes, options, jobs_per_process)
        with setting_schedules(self.client, schedules, runner.stop):
            runner.run()

    def _outline(self) -> list[str]:
        """Name its tasks, their variables and its hooks, which another process must find, too."""
        hooks = [
            getattr(it, "__qualname__", "hook")
            for it in (*self._around.all, *self._tags.all, *self._on_start.all, *self._on_stop.all, *self._on_failure.all)
        ]
        variables = [name for task in self._tasks.values() for name in variables_of_main(task._function)]
        return sorted([*self._tasks, *self._tracers, *hooks, *variables])

    def _hooks(self, job: AsyncClaimed) -> list[Hook]:
        hooks = [*(it.process for it in self._tracers.values()), *self._around.all] if self._tracers else self._around.all
        return [keep_transactions, *hooks] if isinstance(job, InlineJob) else hooks

    def _subscription(self) -> tuple[list[str], list[str]]:
        """Return the queues and the types that a worker claims by default. An empty list means all."""
        if not self._tasks:
            raise RuntimeError(
                f"the app of {self._home} has no tasks: import the modules that define them, or list them in `modules`"
            )
        queues = dict.fromkeys(task._options.get("queue", "default") for task in self._tasks.values())
        return list(queues), list(self._tasks) if len(self._tasks) <= TYPES_MAX else []

    def _task_types(self) -> list[str]:
        """Return the types of jobs for which the app is known to have tasks."""
        return list(self._tasks)

    def _release_unknown(self, job: Claimed, name: str | None = None) -> None:
        """Leave a job to a worker that has its task. The delay grows with the job's age, and with the number of such jobs."""
        job._claimed._is_quiet, name = True, name or job.type
        with self._unknown_lock:
            key = job.type if job.type in self._unknown or len(self._unknown) < _UNKNOWN_TYPES_MAX else ""
            count = self._unknown[key] = self._unknown[key] + 1
        if count == 1:
            message = "this worker has no task %s, and releases its jobs; if it was renamed, restore the name or cancel them"
            log_for(job).warning(message, name)
        age = time.time() - job.job.raw.get("added_at_ms", 0) / 1000
        job.release(min(max(1, age, count / 10), _UNKNOWN_DELAY_MAX), reason=f"the worker has no task {name}", unstarted=True)

    def _converts_results(self) -> bool:
        """Return whether the result of any task differs from its JSON, so that an argument may need that task's type."""
        return any(task._values("return").converts for task in self._tasks.values())

    def _result_type(self, type: str) -> ValueCodec | None:
        return self._tasks[type]._values("return") if type in self._tasks else None

    def _function_for(self, job: AsyncClaimed) -> Callable[[Any], Any]:
        task = self._tasks.get(job.type)
        if task is None:
            job._is_quiet = True
            return self._release_unknown
        return task._do_async if task._is_async else task._do


class _AppWorker(Worker):
    """A worker that has a function for each type of job."""

    def __init__(self, app: App, queues: list[str], excluded: list[str], **options: Any) -> None:
        for module in app._modules:
            import_module(module)
        named, types = app._subscription()
        for task in app._tasks.values():
            if problem := task._name_problem(with_queue=not queues):
                raise ValueError(problem)
            for name in task._signature.parameters:
                task._values(name)  # That Pydantic is missing is reported now, not by each job.
        options |= {"types": types, "client": app.async_client, "dependencies": True}
        claimed = [it for it in queues or named if it not in excluded]
        if excluded and not claimed:
            raise ValueError("exclude_queues leaves no named queue; list the queues to work on in `queues` (--queues)")
        if len(claimed) > QUEUES_MAX:
            raise ValueError(
                f"a worker serves at most {QUEUES_MAX} queues, not {len(claimed)}; choose some with `queues` (--queues)"
            )
        for name in set(excluded) - {*queues, *named}:
            warn_ignored(f"exclude_queues={name}", f"the worker's queues are {', '.join(claimed)}")
        super().__init__(app._release_unknown, *claimed, **options)
        self._task_queues, self._types = named, app._task_types()
        self._app, self._takes_turns = app, bool(named) and not queues
        self._on_start, self._on_stop = app._on_start.all, app._on_stop.all[::-1]
        if app.logs:
            self._on_start = [*self._on_start, capture_output]
        limits = {name: task._options.get("run_max") for name, task in app._tasks.items()}
        self._limits = {name: milliseconds("run_max", it) / 1000 for name, it in limits.items() if it}

    def _log_error(self, message: str, error: BaseException) -> None:
        for tracer in self._app._tracers.values():
            tracer.capture(error)
        super()._log_error(message, error)

    def _flushes(self) -> list[WorkerHook]:
        return [it.flush for it in self._app._tracers.values()]

    def _function_for(self, job: AsyncClaimed) -> Callable[[Any], Any]:
        # The servers look at a queue only when those before it are empty, so the one that was just served goes last.
        self._queues = self._rotated(1, job.queue)
        if self._app.logs:
            job._captures = True
        if self._app._on_failure.all:
            job._failure_hooks += (functools.partial(self._report_failure, job),)
        return self._app._function_for(job)

    def _report_failure(self, job: AsyncClaimed, error: BaseException) -> None:
        if (loop := job._loop) and job._has_timed_out:
            # If the task blocks the event loop, the process is about to be killed, and `async` hooks need another loop.
            loop.call_soon_threadsafe((runs := threading.Event()).set)
            loop = loop if runs.wait(_BLOCKED_AFTER) else None
        self._app._report_failure(job.job, error, loop)


def _names(queues: Sequence[str]) -> list[str]:
    return [it.strip() for it in queues.split(",") if it.strip()] if isinstance(queues, str) else list(queues or ())


def _claim_options(given: Mapping[str, Any], *others: str) -> dict[str, Any]:
    """Return the options that an app's worker passes on to its claims. `others` are the caller's own options."""
    options = dict(given)
    for name in options.keys() & {"types", "client", "workflow", "changed", "strict"}:
        raise TypeError(f"unknown option {name!r} for an app's worker, which takes it from the app and its tasks; remove it")
    check_options(options.keys() & {"queue"}, _WORKER_OPTIONS, "a worker")
    check_ability(options, "a worker", *_WORKER_OPTIONS, *others)
    return options


def _unpickle_app(module: str, name: str, others: Sequence[str] = ()) -> App:
    app = getattr(import_module(module), name)
    for other in others:
        import_module(other)
    return cast(App, app)


def _unpickle_task(owner: App | str, name: str, options: JobOptions) -> Any:
    task = owner._tasks[name] if isinstance(owner, App) else getattr(import_module(owner), name)
    return task if task._options == options else task._with(options)
