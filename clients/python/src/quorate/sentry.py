"""Sentry for tasks. Requires the package `sentry-sdk`, version 2 or 3."""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from typing import Any

import sentry_sdk
from sentry_sdk.scope import use_isolation_scope, use_scope
from sentry_sdk.utils import event_from_exception

from ._context import running_job
from ._logs import without_tokens
from ._tracing import FLUSH_TIMEOUT, attributes, carrier_of, is_failure, job_attributes
from .aio import AsyncClient
from .app import App
from .client import Client

__all__ = ["instrument"]

#: For the calls that differ between the versions: version 3 has no transactions.
_sdk: Any = sentry_sdk
_HAS_TRANSACTIONS = hasattr(sentry_sdk, "start_transaction")
_LOGGERS = ("quorate", "django.tasks", "django_tasks")
#: The trace context of the `queue.publish` span, if the SDK's Django integration has made that span.
_published: ContextVar[dict[str, str] | None] = ContextVar("quorate_published", default=None)


def instrument(app: App | Client | AsyncClient) -> None:
    """Report the errors of an app's tasks, and trace their adds and jobs. Call it before or after `sentry_sdk.init`."""
    app._tracers["quorate.sentry"] = _SentryTracer()


class _SentryTracer:
    def __init__(self) -> None:
        # Jobs start with an empty context. These scopes also get the tags that the program sets later during its import.
        self._isolation_scope, self._scope = sentry_sdk.get_isolation_scope(), sentry_sdk.get_current_scope()

    def prepare(self, job: Mapping[str, Any]) -> None:
        _published.set(None)
        span = _sdk.get_current_span()
        if not _HAS_TRANSACTIONS and span is not None and span.get_attributes().get("sentry.op") == "queue.publish":
            span.set_attributes(attributes("send", job.get("queue") or "default", job["type"]))
            span.set_attribute("messaging.message.id", job.get("id") or "")
            _published.set(self.tags())

    @contextmanager
    def send(self, queue: str, type: str) -> Iterator[Callable[[str, str], object]]:
        if _published.get() or sentry_sdk.get_current_span() is None:
            yield lambda _name, _value: None
            return
        with _sdk.start_span(name=type) as span:
            yield _describe(span, "queue.publish", attributes("send", queue, type))

    def tags(self) -> dict[str, str]:
        if not sentry_sdk.is_initialized():
            return {}
        if published := _published.get():
            return published
        return {"sentry-trace": sentry_sdk.get_traceparent() or "", "baggage": sentry_sdk.get_baggage() or ""}

    def process(self, _: Any) -> Iterator[None]:
        job, ignored = running_job(), None

        def capture(error: BaseException) -> None:
            job._on_final_failure = tuple(it for it in job._on_final_failure if it is not capture)
            _capture_unhandled(without_tokens(job, error))
            # A log record of this failure would be a second event.
            scope.add_event_processor(lambda event, _: None if event.get("logger") in _LOGGERS else event)

        def capture_step(name: str, error: BaseException) -> None:
            # The step may run in a thread that lacks the job's scopes.
            with use_isolation_scope(scope), use_scope(current):
                sentry_sdk.capture_exception(without_tokens(job, error), tags={"job_step": name})

        job._on_step_error += (capture_step,)
        with use_isolation_scope(self._isolation_scope.fork()) as scope, use_scope(self._scope.fork()) as current:
            scope.clear_breadcrumbs()
            scope.set_tags({"job": job.id, "job_type": job.type, "job_attempt": job.attempt, "queue": job.queue})
            scope.set_new_propagation_context()
            if _HAS_TRANSACTIONS:
                span = _sdk.start_transaction(_sdk.continue_trace(carrier_of(job), "queue.process", job.type, "task"))
            else:
                _sdk.new_trace()
                _sdk.continue_trace(carrier_of(job))
                span = _sdk.start_span(name=job.type, attributes={"sentry.op": "queue.process"}, parent_span=None)
            with span:
                current.set_transaction_name(job.type, "task")
                values = job_attributes(job) | {"messaging.message.retry.count": job.attempt - 1}
                if added_at := job._raw.get("added_at_ms"):
                    values["messaging.message.receive.latency"] = max(time.time() * 1000 - added_at, 0)
                _describe(span, "queue.process", values)
                # A time limit, or a call of `fail`, raises nothing here.
                job._log_context, job._on_final_failure = copy_context(), (capture, *job._on_final_failure)
                try:
                    yield
                except BaseException as error:
                    if is_failure(job, error):
                        capture(error)
                        raise
                    ignored = error
        if ignored is not None:
            raise ignored  # Within the span, it would mark the span as failed.

    def capture(self, error: BaseException) -> None:
        with use_isolation_scope(self._isolation_scope), use_scope(self._scope):
            _capture_unhandled(error)

    def flush(self) -> None:
        sentry_sdk.flush(FLUSH_TIMEOUT)


def _capture_unhandled(error: BaseException) -> None:
    if sentry_sdk.is_initialized():
        options: dict[str, Any] = {"client_options": sentry_sdk.get_client().options} if _HAS_TRANSACTIONS else {}
        sentry_sdk.capture_event(*event_from_exception(error, mechanism={"type": "quorate", "handled": False}, **options))


def _describe(span: Any, operation: str, values: dict[str, Any]) -> Callable[[str, str], object]:
    """Set a span's operation and attributes, and return the function that sets more attributes."""
    set_attribute: Callable[[str, str], object] = span.set_data if _HAS_TRANSACTIONS else span.set_attribute
    if _HAS_TRANSACTIONS:
        span.op = operation
    for name, value in (values | {"sentry.op": operation}).items():
        set_attribute(name, value)
    return set_attribute
