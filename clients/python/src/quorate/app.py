"""Functions whose calls are jobs."""

from __future__ import annotations

import functools
import inspect
import logging
import os
import sys
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from importlib import import_module
from inspect import Parameter
from types import GenericAlias
from typing import Any, Generic, ParamSpec, Protocol, Self, TypeVar, Unpack, cast, get_type_hints, overload

from ._handles import AsyncAdded, AsyncClaimed
from ._inline import InlineClient
from ._logs import log_to_terminal
from ._values import Values
from .aio import AsyncClient
from .client import Added, Claimed, Client
from .errors import OutcomeUnknown, Unreachable
from .jobs import Ability, JobOptions, Seconds, check_name
from .schedules import ScheduleOptions
from .worker import Worker

log = logging.getLogger("quorate")

P = ParamSpec("P")
#: What a task's job produces, and what a plain call returns: the same, or the coroutine of an `async` function.
R = TypeVar("R")
C = TypeVar("C")

#: In a payload, `{"$result": "ID"}` stands for the result of a job that this one depends on.
_RESULT = "$result"
#: The most types that one claim names.
_TYPES_MAX = 100


class AddedTask(Added, Generic[R]):
    """A call that was added as a job."""

    def __init__(self, added: AsyncAdded, values: Values) -> None:
        super().__init__(added)
        self._values = values

    @property
    def output(self) -> R:
        """The handle itself, but with the type of the result: `other.add(job.output)` does what `other.add(job)` does."""
        return cast(R, self)

    def result(self, timeout: Seconds | None = None) -> R:
        """Return what the function returned. Raises `JobEnded` when the job didn't complete."""
        return cast(R, self._values.load(super().result(timeout)))


class AsyncAddedTask(AsyncAdded, Generic[R]):
    """A call that was added as a job, for asyncio."""

    def __init__(self, added: AsyncAdded, values: Values) -> None:
        super().__init__(added._client, added.id, is_duplicate=added.is_duplicate)
        self._values = values

    @property
    def output(self) -> R:
        """The handle itself, but with the type of the result: `other.add(job.output)` does what `other.add(job)` does."""
        return cast(R, self)

    async def result(self, timeout: Seconds | None = None) -> R:
        """Return what the function returned. Raises `JobEnded` when the job didn't complete."""
        return cast(R, self._values.load(await super().result(timeout)))


class Task(Generic[P, R, C]):
    """A function of an `App`. Calling it calls the function; `add` has a worker do so.

    The job's payload is a JSON object with the arguments by name, so that other languages can add such jobs, and read them.
    """

    def __init__(self, app: App, function: Callable[P, C], options: ScheduleOptions) -> None:
        self._app, self._function, self._options = app, function, options
        self._signature = inspect.signature(function)
        functools.update_wrapper(self, function, updated=())
        #: The type of its jobs: the function's name, unless the option `type` says otherwise.
        self.type = options.setdefault("type", function.__name__)
        self._is_scheduled = "cron" in options or "every" in options

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> C:
        """Call the function itself, here and now."""
        return self._function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<task {self.type}>"

    def options(self, **options: Unpack[JobOptions]) -> Self:
        """Return the task with other options for its jobs: `send.options(delay=60).add("a@example.org")`."""
        other = object.__new__(type(self))
        other.__dict__ |= self.__dict__ | {"_options": {**self._options, **options}}
        return other

    def add(self, *args: P.args, **kwargs: P.kwargs) -> AddedTask[R]:
        """Add a call as a job. Raises `TypeError` or `ValueError` for a wrong argument.

        An argument may be an added job or a list of them. The new job waits for those, and its function gets their results.
        """
        return AddedTask(self._app.client.add(**self.job(*args, **kwargs))._added, self._values["return"])

    async def add_async(self, *args: P.args, **kwargs: P.kwargs) -> AsyncAddedTask[R]:
        """Add a call as a job, for asyncio."""
        return AsyncAddedTask(await self._app.async_client.add(**self.job(*args, **kwargs)), self._values["return"])

    def job(self, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]:
        """Return a call as `Client.add` takes it, or `then` of `Claimed.complete`: the payload and the options."""
        options: dict[str, Any] = {name: it for name, it in self._options.items() if name in JobOptions.__annotations__}
        tags = {name: value for hook in self._app._tags for name, value in hook().items()} | dict(options.get("tags") or {})
        needs = list(options.get("depends_on") or ())
        payload: dict[str, Any] = {}
        for name, value in self._signature.bind(*args, **kwargs).arguments.items():
            if self._signature.parameters[name].kind is Parameter.VAR_POSITIONAL:
                value = list(value)
            listed = value if isinstance(value, list | tuple) else [value]
            if added := [it for it in listed if isinstance(it, Added | AsyncAdded)]:
                needs += added
                sent = [{_RESULT: it.id} if isinstance(it, Added | AsyncAdded) else it for it in listed]
                payload[name] = sent if listed is value else sent[0]
                continue
            try:
                self._values[name].check(value)
                payload[name] = self._values[name].dump(value)
            except (TypeError, ValueError) as error:
                kind = TypeError if isinstance(error, TypeError) else ValueError
                raise kind(f"{self.type}, argument `{name}`: {error}") from None
        extra = {"depends_on": needs, "tags": tags}
        return options | {name: it for name, it in extra.items() if it} | {"payload": payload}

    @functools.cached_property
    def _values(self) -> Mapping[str, Values]:
        """The types of its parameters, and under `return` that of its result."""
        try:
            kinds = get_type_hints(self._function, include_extras=True)
        except NameError as error:
            raise TypeError(f"{self.type}: an annotation means nothing when the program runs: {error}") from None
        values = {"return": Values.of_result(kinds.get("return", Any))}
        for name, parameter in self._signature.parameters.items():
            kind = kinds.get(name, Any)
            if parameter.kind is Parameter.VAR_POSITIONAL:
                kind = GenericAlias(list, kind)
            elif parameter.kind is Parameter.VAR_KEYWORD:
                kind = GenericAlias(dict, (str, kind))
            try:
                values[name] = Values(kind)
            except TypeError as error:
                raise TypeError(f"{self.type}, parameter `{name}`: {error}") from None
        return values

    def _arguments(self, job: Claimed | AsyncClaimed) -> inspect.BoundArguments:
        """Return the arguments that a job has, with the results of other jobs in their places."""
        names = self._signature.parameters.keys()
        if not isinstance(job.payload, dict) or not job.payload.keys() <= names:
            raise TypeError(f"{self.type} takes a JSON object with {', '.join(names) or 'nothing'}, got {job.payload!r:.200}")
        results = {it.id: it.result for it in job.dependencies if not it.omitted}

        def read(value: Any) -> Any:
            other = value.get(_RESULT) if isinstance(value, dict) and len(value) == 1 else None
            if not isinstance(other, str):
                return value
            if other not in results:
                # It was too large to come along, or this job was put back long after its end.
                this = self._app.client.get(job.id)
                if this is None or other not in this.raw.get("depends_on", ()):
                    return value  # An argument that only looks like one.
                found = self._app.client.get(other)
                if found is None or found.raw.get("tombstone"):
                    raise LookupError(f"the result of job {other} is gone")
                results[other] = found.result
            return results[other]

        arguments: dict[str, Any] = {}
        for name, value in job.payload.items():
            try:
                arguments[name] = self._values[name].load([*map(read, value)] if isinstance(value, list) else read(value))
            except (TypeError, ValueError) as error:
                raise TypeError(f"{self.type}, argument `{name}`: {error}") from None
        return inspect.BoundArguments(self._signature, arguments)

    def _result(self, value: Any) -> Any:
        try:
            return self._values["return"].dump(value)
        except (TypeError, ValueError):
            return value  # The work is done: the worker keeps it as text.

    def _do(self, job: Claimed) -> Any:
        with self._app._surroundings(job):
            given = self._arguments(job)
            return self._result(self._function(*given.args, **given.kwargs))

    async def _do_async(self, job: AsyncClaimed) -> Any:
        with self._app._surroundings(job):
            given = self._arguments(job)
            return self._result(await cast(Any, self._function(*given.args, **given.kwargs)))


class _Decorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Task[P, R, R]: ...


class App:
    """The tasks of a program: functions whose calls can be jobs, and the workers that do them.

    `addresses`, `access_token`, `access_token_file` and `ca_file` are those of a `Client`, which is made at the first use: by
    then `QUEUE_ADDR` must be set. `modules` are imported when a worker starts, for the tasks in them.
    """

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        access_token: str | None = None,
        access_token_file: str | os.PathLike[str] | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        modules: Sequence[str] = (),
    ) -> None:
        self._make: Callable[[], AsyncClient] = lambda: AsyncClient(
            addresses, access_token=access_token, access_token_file=access_token_file, ca_file=ca_file
        )
        self._modules = modules
        self._home = sys._getframe(1).f_globals.get("__name__", "")
        self._clients: tuple[AsyncClient, Client] | None = None
        self._tasks: dict[str, Task[Any, Any, Any]] = {}
        self._around: list[Callable[[Any], Any]] = []
        self._tags: list[Callable[[], Mapping[str, str]]] = []

    def __reduce__(self) -> Any:
        """Let it cross to another process, which finds it by its name."""
        for name, value in vars(sys.modules[self._home]).items():
            if value is self:
                return _named, (self._home, name)
        raise TypeError(f"another process can't find this app: make it a global variable of {self._home}")

    @property
    def client(self) -> Client:
        """The client that `add` uses, for all that isn't a task's: `app.client.cancel(job.id)`."""
        return self._both_clients()[1]

    @property
    def async_client(self) -> AsyncClient:
        """The client that `add_async` uses."""
        return self._both_clients()[0]

    def _both_clients(self) -> tuple[AsyncClient, Client]:
        if self._clients is None:
            made = self._make()
            self._clients = made, Client._of(made)
        return self._clients

    @overload
    def task(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Task[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R, R]: ...
    @overload
    def task(self, /, **options: Unpack[ScheduleOptions]) -> _Decorator: ...
    def task(self, function: Any = None, /, **options: Unpack[ScheduleOptions]) -> Any:
        """Make a task of the function below: `@app.task`, or `@app.task(queue="mail", max_attempts=5)`.

        With `cron` or `every` it runs by itself as well, with the defaults of its parameters: workers set the schedule, which
        has the task's name, when they start.
        """
        for name in options:
            check_name(name, ScheduleOptions, "option of a task")
        if function is None:
            return functools.partial(self._add_task, options)
        return self._add_task(options, function)

    def _add_task(self, options: ScheduleOptions, function: Callable[..., Any]) -> Task[Any, Any, Any]:
        task: Task[Any, Any, Any] = Task(self, function, {**options})
        before = self._tasks.get(task.type, task)
        if _name(before) != _name(task):
            raise ValueError(f"both {_name(before)} and {_name(task)} are `{task.type}`: give one of them another `type`")
        if task._is_scheduled:
            try:
                task._signature.bind()
            except TypeError as error:
                raise TypeError(f"{task.type} runs by a schedule, so that its parameters need defaults: {error}") from None
        self._tasks[task.type] = task
        return task

    def around(self, hook: Callable[[Any], Iterator[None]]) -> Callable[[Any], Iterator[None]]:
        """Run a generator function around each job: up to its `yield` before the job's function, and the rest after it.

        It gets the job. What the function raises comes out of the `yield` and goes on from there: a hook can raise another
        error instead, but can't make a failed job a completed one. The first hook is the outermost.
        """
        if not inspect.isgeneratorfunction(hook):
            raise TypeError(f"{hook} needs a `yield`, at which the job's function runs")

        @contextmanager
        def surround(job: Any) -> Iterator[None]:
            raised = None
            with contextmanager(hook)(job):
                try:
                    yield
                except BaseException as error:
                    raised = error
                    raise
            if raised is not None:
                raise raised

        self._around.append(surround)
        return hook

    def tags(self, hook: Callable[[], Mapping[str, str]]) -> Callable[[], Mapping[str, str]]:
        """Give each job that a task adds the tags that a function returns: whose it is, or the trace that it belongs to."""
        self._tags.append(hook)
        return hook

    @contextmanager
    def inline(self) -> Iterator[None]:
        """Have `add` run tasks at once and in this process, until the block ends: for tests that need no server.

        A task that fails is tried again without a pause; `add` raises what its last attempt raises.
        """
        made = InlineClient(self._function_for)
        before, self._clients = self._clients, (made, Client._of(made))
        try:
            yield
        finally:
            self._clients = before

    def worker(
        self,
        *,
        queues: Sequence[str] = (),
        concurrency: int = 1,
        drain: Seconds | None = None,
        **ability: Unpack[Ability],
    ) -> Worker:
        """Return a worker for all tasks, which `run` would run. Without `queues` it takes turns at those that tasks name."""
        return _AppWorker(self, queues, concurrency=concurrency, drain=drain, **ability)

    def run(
        self,
        *,
        processes: int | None = None,
        queues: Sequence[str] = (),
        concurrency: int = 1,
        drain: Seconds | None = None,
        **ability: Unpack[Ability],
    ) -> None:
        """Work on jobs of all tasks until SIGTERM or Ctrl-C, then finish those that are under way.

        `concurrency` is how many jobs a process does at a time; `queues` are claimed from strictly in their order. With
        `processes` that many others do the work: one that ends is replaced, and a task beyond its `run_max` ends with its
        process. The rest is as for `Worker`. Raises `NotPermitted` when the servers refuse the access token.
        """
        import multiprocessing  # It takes a while, and only workers need it.

        if getattr(multiprocessing.current_process(), "_inheriting", False):
            return  # A child reads the program again to know its functions: it has work of its own.
        log_to_terminal()
        options: dict[str, Any] = {"queues": queues, "concurrency": concurrency, "drain": drain, **ability}
        worker = self.worker(**options)
        self._set_schedules()
        if processes is None:
            worker.run()
        else:
            from ._processes import Processes

            Processes(self, processes, options).run()

    def _set_schedules(self) -> None:
        for task in self._tasks.values():
            while task._is_scheduled:
                try:
                    self.client.set_schedule(task.type, {}, **task._options)
                    break
                except (Unreachable, OutcomeUnknown) as error:
                    log.warning("the schedule of %s isn't set yet: %s", task.type, error)
                    time.sleep(1)

    @contextmanager
    def _surroundings(self, job: Claimed | AsyncClaimed) -> Iterator[None]:
        with ExitStack() as stack:
            for hook in self._around:
                stack.enter_context(hook(job))
            yield

    def _function_for(self, job: AsyncClaimed) -> Callable[[Any], Any]:
        task = self._tasks.get(job.type)
        if task is None:
            return _leave
        return task._do_async if inspect.iscoroutinefunction(task._function) else task._do


class _AppWorker(Worker):
    """A worker that has a function for each type of job."""

    def __init__(self, app: App, queues: Sequence[str], **options: Any) -> None:
        for module in app._modules:
            import_module(module)
        if not app._tasks:
            raise RuntimeError(
                f"the app of {app._home} has no tasks: import the modules that have them, or name them in `modules`"
            )
        for task in app._tasks.values():
            task._values  # noqa: B018  # What is wrong with a type is told now, not by each job.
        types = list(app._tasks) if len(app._tasks) <= _TYPES_MAX else []
        named = queues or dict.fromkeys(task._options.get("queue", "default") for task in app._tasks.values())
        options |= {"types": types, "client": app.async_client, "dependencies": True}
        super().__init__(_leave, *named, **options)
        self._app, self._takes_turns = app, not queues

    def _function_for(self, job: AsyncClaimed) -> Callable[[Any], Any]:
        if self._takes_turns:
            # The servers look at the first queue first, and at the others when it is empty.
            self._queues = (*self._queues[1:], self._queues[0])
        return self._app._function_for(job)


def _leave(job: Claimed) -> None:
    """Leave a job to a worker that has its function."""
    job.release(1)


def _name(task: Task[Any, Any, Any]) -> str:
    return f"{task._function.__module__}.{task._function.__qualname__}"


def _named(module: str, name: str) -> App:
    return cast(App, getattr(import_module(module), name))
