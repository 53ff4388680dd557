"""Inserts jobs into the table `quorate_outbox`, on the caller's database connection."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib import import_module
from typing import Any, cast

from ._handles import _without_payload
from ._ids import new_id
from ._json import encoded
from ._validation import invalid, validated
from .jobs import as_sent

#: With a parameter of the type `json`, some drivers would encode the text again.
_INSERT = "INSERT INTO quorate_outbox (id, job) VALUES (%s, %s::text::json)"
_SYNC = {"sqlalchemy.Session", "sqlalchemy.scoped_session", "sqlalchemy.Connection", "psycopg.Connection"}
_SYNC |= {"psycopg2.connection", "django.ConnectionProxy", "django.BaseDatabaseWrapper"}
_ASYNC = {"sqlalchemy.AsyncSession", "sqlalchemy.async_scoped_session", "sqlalchemy.AsyncConnection"}
_ASYNC |= {"psycopg.AsyncConnection", "asyncpg.Connection", "asyncpg.PoolConnectionProxy"}


class OutboxId[R](str):
    """The id of a job that was inserted into the outbox."""

    _is_unique = False

    @property
    def output(self) -> R:
        """The job's result as an argument: `second.add_in_transaction(session, first_id.output)` waits for this job."""
        return cast(R, ResultReference(self))

    @classmethod
    def _of(cls, id: str, unique: object) -> OutboxId[R]:
        made: OutboxId[R] = cls(id)
        made._is_unique = bool(unique)
        return made

    def __reduce__(self) -> Any:
        return str, (str(self),)


@dataclass(frozen=True)
class ResultReference:
    """Stands for the result of a job that the cluster may not know yet."""

    id: str


def check_dependency(job: Any) -> None:
    """Raise `ValueError` for a dependency whose id may never exist."""
    if isinstance(job_id := getattr(job, "id", job), OutboxId) and job_id._is_unique:
        raise ValueError("no job can depend on a `unique` job in the outbox, because a merge drops its id; use `id` instead")


def outbox_json(job: dict[str, Any]) -> str:
    """Return a job as the column `job` holds it. Raises the error that a server would return."""
    body = as_sent(job["payload"], _without_payload(job))
    if validated(body).get("work_id") in body.get("depends_on", ()):
        raise invalid("depends_on", "must not have the job's own id")
    return encoded(body).decode()


def insert(app: Any, connection: Any, job: dict[str, Any]) -> str:
    """Insert a job, and return its id."""
    library = _library_of(connection, _SYNC)
    with _row(app, job) as row:
        if library == "sqlalchemy":
            connection.execute(_statement(*row))
        else:
            with connection.cursor() as cursor:
                cursor.execute(_INSERT, row)
        return row[0]


async def insert_async(app: Any, connection: Any, job: dict[str, Any]) -> str:
    """Insert a job, and return its id."""
    library = _library_of(connection, _ASYNC)
    with _row(app, job) as row:
        if library == "sqlalchemy":
            await connection.execute(_statement(*row))
        elif library == "asyncpg":
            await connection.execute(_INSERT % ("$1", "$2"), *row)
        else:
            await connection.execute(_INSERT, row)
        return row[0]


def _library_of(connection: Any, accepted: set[str]) -> str:
    """Return a connection's library. A pool would insert outside the transaction, and an unawaited call not at all."""
    # The proxies of tracing libraries keep `__class__`, but not `type`.
    classes = {f"{it.__module__.partition('.')[0]}.{it.__name__}" for it in connection.__class__.__mro__}
    if found := classes & accepted:
        return found.pop().partition(".")[0]
    name = connection.__class__.__name__
    if classes & _ASYNC:
        raise TypeError(f"this {name} is asynchronous: use `await task.add_in_transaction_async(…)`")
    if classes & _SYNC:
        raise TypeError(f"this {name} is synchronous: use `task.add_in_transaction(…)`")
    raise TypeError(
        f"the first argument must be your transaction's session or connection (SQLAlchemy, psycopg, asyncpg or Django), "
        f"not {name}. With another library, insert `task.outbox_json(…)` yourself"
    )


@contextmanager
def _row(app: Any, job: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Provide a job's id and JSON, within a span of each tracer."""
    job_id = new_id() if job.get("id") is None else job["id"]
    with ExitStack() as stack:
        for tracer in app._tracers.values():
            stack.enter_context(tracer.send(job.get("queue") or "default", job["type"]))("messaging.message.id", job_id)
        yield job_id, outbox_json(app._tagged(job) | {"id": job_id})


def _statement(id: str, text: str) -> Any:
    """Return an `Insert`: sessions that route or track writes don't recognize plain SQL."""
    sql = import_module("sqlalchemy")
    table = sql.table("quorate_outbox", sql.column("id"), sql.column("job"))
    return table.insert().values(id=id, job=sql.cast(sql.cast(text, sql.Text), sql.JSON))
