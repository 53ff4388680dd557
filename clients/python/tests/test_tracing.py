"""OpenTelemetry, Sentry and trace tags."""

import asyncio
from types import SimpleNamespace

from opentelemetry import baggage, context, propagate
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from test_examples import running
from test_guest import run_program

import quorate
import quorate.otel
from quorate._tracing import with_trace_tags

TRACE = {"traceparent": f"00-{7:032x}-{8:016x}-01", "tracestate": "shop=1", "baggage": "user=ann"}


def test_trace_tags_that_do_not_fit_are_dropped(server):
    app = quorate.App(server.address)
    app.tags(lambda: TRACE | {"baggage": "ä" * 129, "sentry-trace": None})
    task = app.task(queue="tagged", type="send", delay=3600)(lambda: None)
    for count, unique, kept in (
        (0, False, {"traceparent", "tracestate"}),
        (15, False, {"traceparent"}),
        (15, True, {"unique"}),
    ):
        own = {str(it): "" for it in range(count)}
        assert set(app.client.get(task.options(tags=own, unique=unique).add().id).tags) == {*own, *kept}


def test_inherited_tags_lack_unique_schedule_and_cost(server):
    app = quorate.App(server.address)
    app.tags(lambda: job.job.tags if (job := quorate.current_job()) else {})
    task = app.task(queue="inherited", type="send")(lambda: task.job()["tags"])
    with running(app.worker()):
        assert task.options(unique="k", cost=5, tags={"schedule": "nightly", "user": "ann"}).add().result(60) == {"user": "ann"}


def test_one_trace_has_the_add_and_all_attempts(server):
    app, exporter, provider = quorate.App(server.address), InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=600_000))
    for _ in range(2):
        quorate.otel.instrument(app, tracer_provider=provider)

    @app.task(queue="traced", backoff={"initial": 0})
    def send():
        if error := {1: quorate.Retry, 2: asyncio.CancelledError}.get(quorate.current_job().attempt):
            raise error
        return baggage.get_baggage("user")

    token = context.attach(propagate.extract(TRACE))
    job = send.add()
    context.detach(token)
    with running(app.worker()):
        assert job.result(60) == "ann"
    spans = exporter.get_finished_spans()
    provider.shutdown()
    assert [it.name for it in spans] == ["send traced", *["process traced"] * 3]
    assert [it.attributes.get("error.type") for it in spans] == [None, None, "asyncio.exceptions.CancelledError", None]
    assert all(it.attributes["server.address"] == "127.0.0.1" and it.instrumentation_scope.version for it in spans)
    assert {(it.context.trace_id, it.context.trace_state["shop"], it.attributes["messaging.message.id"]) for it in spans} == {
        (7, "1", job.id)
    }


def test_children_and_batch_items_continue_the_trace(server):
    app, traces = quorate.App(server.address), []
    quorate.otel.instrument(app, tracer_provider=TracerProvider())
    plain = {"queue": "family", "type": "child", "payload": {}}

    @app.task(queue="family")
    def child():
        tags = quorate.current_job().job.tags
        traces.append((tags.get("traceparent", "")[:35], "baggage" in tags))

    @app.task(queue="family", workflow=True)
    def parent():
        crowded = plain | {"tags": {str(it): "" for it in range(14)}}
        return list(quorate.current_job().gather("all", [child.job(), plain, crowded]).results())

    token = context.attach(propagate.extract(TRACE))
    batch = app.client.start_batch([plain, parent.job()])
    context.detach(token)
    with running(app.worker()):
        batch.result(60)
    assert traces == [(TRACE["traceparent"][:35], it) for it in (True, True, True, False)]


def test_a_wait_is_no_error_of_its_span(server):
    app, exporter, provider = quorate.App(server.address), InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(BatchSpanProcessor(exporter))
    quorate.otel.instrument(app, tracer_provider=provider)
    task = app.task(queue="traced-wait", type="nap", workflow=True, max_attempts=1)(
        lambda: quorate.current_job().sleep("nap", 0.1)
    )
    with running(app.worker()):
        task.add().result(60)
    assert [it.status.is_ok for it in exporter.get_finished_spans()] == [True] * 3
    provider.shutdown()


def test_the_errors_of_steps_are_events_of_their_spans(server):
    app, exporter, provider = quorate.App(server.address), InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(BatchSpanProcessor(exporter))
    quorate.otel.instrument(app, tracer_provider=provider)
    task = app.task(queue="traced-step", type="parse", workflow=True, max_attempts=2, backoff={"initial": 0.1})
    job = task(lambda: quorate.current_job().step("a", int, "x")).add()
    with running(app.worker()):
        job.wait(60)
    spans = exporter.get_finished_spans()
    assert [it.attributes["error.type"] for it in spans if not it.status.is_ok] == ["quorate.errors.StepFailed"]
    assert [it.attributes.get("messaging.quorate.job.step") for span in spans for it in span.events] == ["a", "a", None]
    provider.shutdown()


def test_another_propagator_adds_only_trace_tags(monkeypatch):
    monkeypatch.setattr(propagate, "inject", lambda carrier: carrier.update(b3="1"))
    quorate.otel.instrument(app := quorate.App(), tracer_provider=TracerProvider())
    with app.inline(run=False) as jobs:
        app.task(type="send")(lambda: None).add()
    assert set(jobs[0].tags) == {"traceparent"}


def test_the_applications_baggage_precedes_sentrys():
    tracers = [SimpleNamespace(tags={"baggage": it}.copy) for it in (f"sentry-a=1,sentry-b={'x' * 225}", "tenant=acme")]
    for order in (tracers, tracers[::-1]):
        assert with_trace_tags({"baggage": "u=1"}, order) == {"baggage": "u=1,tenant=acme,sentry-a=1"}


def test_sentrys_sampling_entries_are_kept():
    tracer = SimpleNamespace(tags={"baggage": f"sentry-release={'x' * 230},sentry-sample_rate=1,sentry-sampled=true"}.copy)
    assert with_trace_tags({}, [tracer]) == {"baggage": "sentry-sample_rate=1,sentry-sampled=true"}


SENTRY = """
import atexit, threading, time, quorate.sentry, sentry_sdk
app, events = quorate.App(), []
quorate.sentry.instrument(app)

class Recorder(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        events.extend(filter(None, [envelope.get_event()]))
    def flush(self, *_, **__):
        # One write, because two threads may flush at once.
        print("flushed\\n", end="")

sentry_sdk.init("http://key@127.0.0.1:9/1", transport=Recorder, traces_sample_rate=1.0, auto_enabling_integrations=False)
sentry_sdk.set_tag("region", "eu")

@app.task(queue="sentry", workflow=True, max_attempts=1)
async def coroutine():
    await quorate.current_job().sleep("not an error", 0.1)
    sentry_sdk.set_tag("region", sentry_sdk.get_isolation_scope()._tags["region"] + "2")
    raise KeyError

@app.task(queue="sentry", max_attempts=2, backoff={"initial": 0})
def plain():
    raise quorate.Retry("busy")

@app.task(queue="sentry", max_attempts=1, run_max=2, priority=0)
def hang():
    worker.stop()
    time.sleep(600)

@app.task(queue="sentry", workflow=True, max_attempts=1)
def saga():
    try:
        quorate.current_job().step("a", int, "x")
    except quorate.StepFailed:
        quorate.current_job().sleep("replay", 0.1)
        raise

@app.task(queue="sentry-moved")
def moved(retries):
    raise quorate.Retry("busy") if retries else OSError()

app.client.set_queue("sentry-dead", private=True)
app.client.set_queue("sentry-moved", dead_letters_to="sentry-dead", dead_letters_after=1)

@atexit.register
def report():
    for it in events:
        if "exception" in it:
            kind = it["exception"]["values"][-1]["type"]
            print("event", it["transaction"], kind, it["tags"]["region"], it["contexts"]["trace"]["trace_id"] == trace)

with getattr(sentry_sdk, "start_transaction", sentry_sdk.start_span)(name="request"):
    trace = sentry_sdk.get_traceparent()[:32]
    moved.add(True), moved.add(False)
    hang.options(depends_on=[coroutine.add(), plain.add(), saga.add()], on_dependency_failure="run").add()
failed = []
app.on_failure(lambda job, _: job.type == "plain" and failed.append(job))
atexit.register(lambda: print("hook", len(failed)))
worker = app.worker()
worker._owns_process = True
worker.run()
"""


def test_sentry_gets_each_failure_once_even_if_a_time_limit_ends_the_process(server):
    lines = run_program(server, SENTRY).splitlines()
    assert lines[0] == "flushed"
    events = sorted(it for it in lines if it != "flushed")
    assert events == [
        "event coroutine KeyError eu2 True",
        "event hang TimeoutError eu True",
        "event moved OSError eu True",
        "event moved Retry eu True",
        "event plain Retry eu True",
        "event saga StepFailed eu True",
        "event saga ValueError eu True",
        "hook 1",
    ]


FAILED_START = """
app.on_start(lambda: 1 / 0)
worker = app.worker()
worker._is_replaced = True  # As with `--processes`.
try:
    worker.run()
except ZeroDivisionError:
    print(*[it["exception"]["values"][-1]["type"] for it in events])
"""


def test_sentry_gets_the_error_that_ends_a_worker_process(server):
    assert run_program(server, SENTRY.partition("@atexit")[0] + FAILED_START).split()[:2] == ["flushed", "ZeroDivisionError"]


CRASH = """
import os
sent, record = [], Recorder.capture_envelope
Recorder.capture_envelope = lambda self, it: (sent.append(it.serialize()), record(self, it))
crash = app.task(queue="crash", type="crash", max_attempts=1)(lambda: os._exit(0))
if __name__ == "__main__":
    job = crash.add()
    app.run(processes=1, queues=["crash"], burst=True)
    for it in events:
        [error] = it["exception"]["values"]
        print(error["type"], error["mechanism"]["handled"], it["tags"]["job"] == job.id, b"receive.latency" in b"".join(sent))
"""


def test_sentry_gets_a_crash_once_and_as_unhandled(server):
    output = run_program(server, SENTRY.partition("@app.task")[0] + CRASH)
    assert output.replace("flushed", "").split() == ["WorkerCrashed", "False", "True", "True"]
