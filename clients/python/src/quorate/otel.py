"""OpenTelemetry for tasks. Requires the package `opentelemetry-api`."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

from opentelemetry import context, propagate, trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from ._context import running_job
from ._failures import described
from ._tracing import FLUSH_TIMEOUT, attributes, carrier_of, is_failure, job_attributes
from ._version import VERSION
from .aio import AsyncClient
from .app import App
from .client import Client

__all__ = ["instrument"]

#: Jobs carry this format even if the program uses another, such as B3: only the trace tags may differ in a repeated add.
_W3C = TraceContextTextMapPropagator()


def instrument(app: App | Client | AsyncClient, *, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Trace an app's adds and jobs, or a client's adds. The default is the global provider, which may be set later."""
    app._tracers["quorate.otel"] = _OpenTelemetryTracer(tracer_provider)


class _OpenTelemetryTracer:
    def __init__(self, provider: trace.TracerProvider | None) -> None:
        self._provider, self._tracer = provider, trace.get_tracer("quorate", VERSION, provider)

    def prepare(self, job: Mapping[str, Any]) -> None:
        pass  # The context already has the caller's span.

    @contextmanager
    def send(self, queue: str, type: str) -> Iterator[Callable[[str, str], object]]:
        with self._tracer.start_as_current_span(
            f"send {queue}", None, trace.SpanKind.PRODUCER, attributes("send", queue, type)
        ) as span:
            try:
                yield span.set_attribute
            except Exception as error:
                span.set_attribute("error.type", _type_of(error))
                raise

    def tags(self) -> dict[str, str]:
        carrier: dict[str, str] = {}
        propagate.inject(carrier)
        if carrier:
            _W3C.inject(carrier)
        return carrier

    def process(self, _: Any) -> Iterator[None]:
        job = running_job()
        token = context.attach(propagate.extract(carrier := carrier_of(job), _W3C.extract(carrier)))
        sender = trace.get_current_span().get_span_context()
        links = [trace.Link(sender)] if sender.is_valid else []
        values = job_attributes(job)
        for url in map(urlsplit, job._client._servers.urls[:1]):
            values |= {"server.address": url.hostname, "server.port": url.port or (443 if url.scheme == "https" else 80)}
        span = self._tracer.start_span(f"process {job.queue}", None, trace.SpanKind.CONSUMER, values, links)

        def record_step(name: str, error: BaseException) -> None:
            text = {"exception.message": job._masked(str(error)), "exception.stacktrace": described(error, job._masked)}
            span.record_exception(error, text | {"messaging.quorate.job.step": name})

        job._on_step_error += (record_step,)
        error = None
        try:
            with trace.use_span(span, record_exception=False, set_status_on_exception=False):
                yield
        except BaseException as raised:
            error = raised if is_failure(job, raised) else None
            raise
        finally:
            error = TimeoutError("the job exceeded its run_max") if job._has_timed_out else error or job._failure
            if error is not None:
                text = described(error, job._masked)
                line = text.partition("\n")[0]
                span.set_attribute("error.type", _type_of(error))
                span.set_status(trace.StatusCode.ERROR, line)
                span.record_exception(error, {"exception.message": job._masked(str(error)), "exception.stacktrace": text})
            span.end()
            context.detach(token)

    def capture(self, error: BaseException) -> None:
        pass  # There is no span outside a job.

    def flush(self) -> None:
        if flush := getattr(self._provider or trace.get_tracer_provider(), "force_flush", None):
            flush(FLUSH_TIMEOUT * 1000)


def _type_of(error: BaseException) -> str:
    """Name an exception's class as the SDK does in `exception.type`."""
    return f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")
