"""OpenTelemetry for tasks. Requires the package `opentelemetry-api`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from opentelemetry import context, propagate, trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from ._context import running_job
from ._failures import described
from ._tracing import FLUSH_TIMEOUT, attributes, carrier_of, is_failure, job_attributes
from .app import App

__all__ = ["instrument"]

#: Jobs carry this format even if the program uses another, such as B3: only the trace tags may differ in a repeated add.
_W3C = TraceContextTextMapPropagator()


def instrument(app: App, *, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Trace the adds and jobs of an app's tasks. The default is the global provider, which may be set later."""
    app._tracers["quorate.otel"] = _OpenTelemetryTracer(tracer_provider)


class _OpenTelemetryTracer:
    def __init__(self, provider: trace.TracerProvider | None) -> None:
        self._provider, self._tracer = provider, trace.get_tracer("quorate", tracer_provider=provider)

    @contextmanager
    def send(self, queue: str, type: str) -> Iterator[Callable[[str, str], object]]:
        with self._tracer.start_as_current_span(
            f"send {queue}", None, trace.SpanKind.PRODUCER, attributes("send", queue, type)
        ) as span:
            try:
                yield span.set_attribute
            except Exception as error:
                span.set_attribute("error.type", error.__class__.__qualname__)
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
        span = self._tracer.start_span(f"process {job.queue}", None, trace.SpanKind.CONSUMER, job_attributes(job), links)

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
            error = TimeoutError("the time limit (`run_max`) was reached") if job._has_timed_out else error or job._failure
            if error is not None:
                text = described(error, job._masked)
                line = text.partition("\n")[0]
                span.set_attribute("error.type", type(error).__qualname__)
                span.set_status(trace.StatusCode.ERROR, line)
                span.record_exception(error, {"exception.message": job._masked(str(error)), "exception.stacktrace": text})
            span.end()
            context.detach(token)

    def capture(self, error: BaseException) -> None:
        pass  # There is no span outside a job.

    def flush(self) -> None:
        if flush := getattr(self._provider or trace.get_tracer_provider(), "force_flush", None):
            flush(FLUSH_TIMEOUT * 1000)
