"""One case for each duty of docs/worker-protocol.md, in the same order. A docstring is the duty's title."""

import json
import os
import signal
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from typing import Any

from rig import TIMEOUT, Rig, expect
from testing.network import address_of, listener, serve
from testing.proxy import Message

CASES: list[Callable[[Rig], None]] = []
#: The last of the duties that every worker has, and the last before those about steps.
BASIC, PRODUCTION = 11, 17
#: The parts of duties that have their own controls. See `reference.duty`.
PARTS = {4: ["wait", "renew", "release"], 9: ["invalid"], 10: ["omitted"], 24: ["single"]}
#: How late a worker on a busy machine may be, s.
_TOLERANCE = 0.5


def _case(run: Callable[[Rig], None]) -> Callable[[Rig], None]:
    CASES.append(run)
    return run


def _grants(request: Message, response: Message) -> bool:
    return request.calls("claim") and b'"token"' in response.body


def _saved_step(request: Message) -> str | None:
    """Return the step whose outcome a request carries."""
    if not (request.calls("save") or request.calls("proceed")):
        return None
    fields = json.loads(request.body)
    step: str | None = (fields if request.calls("save") else fields.get("save") or {}).get("step")
    return step


def _ran_once(rig: Rig, *lines: str) -> None:
    for line in lines:
        rig.printed(line)
        expect(len(rig.times(line)) == 1, f"the worker printed `{line}` {len(rig.times(line))} times instead of once")


def _suspended(rig: Rig, **payload: object) -> None:
    rig.add("a", "steps", payload)
    rig.start_worker()
    rig.until(lambda: rig.get("a").get("waiting_for") or rig.get("a").get("ended_at_ms"), "the job didn't wait for `go`")


def _resume(rig: Rig) -> None:
    rig.call("POST /work/send", work_id="a", topic="go", value="gone")
    expect(rig.ended("a").get("result") == "gone", "the result isn't the message's value")


@_case
def _claim(rig: Rig) -> None:
    """Claim only jobs that you can run."""
    rig.add("foreign", "unknown", {})
    rig.add("a", "echo", {"value": 1})
    rig.start_worker()
    rig.ended("a")
    expect(not rig.get("foreign").get("attempts"), "the worker claimed a job of an unknown type")


@_case
def _report(rig: Rig) -> None:
    """Report every outcome."""
    value = {"text": 'é😀\u2028<&>"\\', "list": [0.1 + 0.2, None, True], "number": 2**53 - 1}
    rig.add("a", "echo", {"value": value})
    rig.add("b", "fail", {"message": "on purpose"}, max_attempts=2, backoff={"initial_ms": 1})
    rig.start_worker()
    expect(rig.ended("a").get("result") == value, "the result of `echo` differs from its argument")
    job = rig.ended("b", "failed")
    expect("on purpose" in job["error"] and job["attempt"] == 2, "a failing job must use both attempts, and have its error")


@_case
def _renew(rig: Rig) -> None:
    """Renew each lease."""
    rig.add("a", "sleep", {"seconds": 5})
    rig.start_worker()
    rig.printed("start a")
    time.sleep(1)  # A heartbeat for `a` is waiting by now.
    rig.add("b", "sleep", {"seconds": 4}, lease_ms=2000, max_attempts=1)
    rig.ended("b")


def _cancel_in_group(rig: Rig, job: str, *, lease_ms: int, cleanup: float) -> None:
    """Cancel a job that is slow to stop. The next job of its group must start after that, and soon."""
    rig.add(job, "sleep", {"seconds": 100, "cleanup": cleanup}, group=job, lease_ms=lease_ms)
    rig.add(f"{job}-next", "echo", {"value": 1}, group=job)
    rig.printed(f"start {job}")
    rig.call("POST /work/cancel", work_id=job)
    rig.printed(f"stop {job}")
    rig.until(lambda: rig.times(f"start {job}-next"), f"the worker didn't release the cancelled job `{job}`", 10)
    lines = [text for text, _ in rig.lines]
    is_ordered = lines.index(f"stop {job}") < lines.index(f"start {job}-next")
    expect(is_ordered, f"the next job of the group started while the cancelled job `{job}` still ran")
    rig.ended(f"{job}-next")


@_case
def _stop(rig: Rig) -> None:
    """Stop a job that is lost or cancelled."""
    requests = list[Message]()
    rig.proxy.on_request = requests.append
    rig.add("a", "sleep", {"seconds": 100}, lease_ms=30_000)
    rig.add("b", "sleep", {"seconds": 100}, lease_ms=30_000)
    rig.start_worker()
    rig.printed("start a")
    rig.printed("start b")
    rig.call("POST /work/cancel", work_id="a")
    rig.call("POST /work/fail", work_id="b", token=rig.get("b")["token"], retry=False)
    rig.printed("stop a", 15)
    rig.printed("stop b", 15)

    _cancel_in_group(rig, "c", lease_ms=120_000, cleanup=1)  # Only a release ends this lease in time.
    _cancel_in_group(rig, "d", lease_ms=3000, cleanup=4)  # Only heartbeats keep this lease for long enough.
    reports = [json.loads(it.body) for it in requests if it.calls("complete") or it.calls("fail")]
    reported = {item["work_id"] for it in reports for item in it.get("items", [it])} & set("abcd")
    expect(not reported, f"the worker completed or failed the stopped jobs {sorted(reported)}")


@_case
def _deadline(rig: Rig) -> None:
    """Stop a job when its lease runs out."""
    renewals, is_connected = list[float](), threading.Event()

    def on_request(request: Message) -> None:
        is_connected.wait(60)
        if request.calls("heartbeat") and b'"a"' in request.body:
            renewals.append(time.monotonic())

    def on_response(request: Message, _: Message) -> None:
        time.sleep(0.8 * request.calls("heartbeat"))  # A deadline must count from the request.
        is_connected.wait(60)

    is_connected.set()
    rig.proxy.on_request, rig.proxy.on_response = on_request, on_response
    rig.add("a", "sleep", {"seconds": 100}, lease_ms=3000)
    rig.start_worker()
    rig.printed("start a")
    rig.until(lambda: len(renewals) >= 2, "the lease wasn't renewed")
    time.sleep(0.9)
    is_connected.clear()
    rig.callback(is_connected.set)
    late = rig.printed("stop a", 10) - (renewals[-1] + 3)
    expect(late < _TOLERANCE, f"the job ran for {late:.1f} s after its lease had ended")


@_case
def _repeat_claim(rig: Rig) -> None:
    """Repeat a claim with its `request_id`."""
    dropped = list[str]()

    def on_response(request: Message, response: Message) -> None:
        job = next((it for it in "ab" if f'"{it}"'.encode() in response.body and it not in dropped), None)
        if job and _grants(request, response):
            dropped.append(job)
            if job == "a":
                rig.call("POST /work/cancel", work_id="a")
            raise ConnectionError

    rig.proxy.on_response = on_response
    rig.add("a", "echo", {"value": 1})
    rig.start_worker()
    rig.ended("a", "cancelled")
    rig.add("b", "echo", {"value": 1}, max_attempts=1)
    rig.ended("b")
    expect(not rig.times("start a"), "the worker ran a job that its repeated claim listed as lost")


@_case
def _repeat_report(rig: Rig) -> None:
    """Repeat a report until it is stored."""
    faults = ["item", "close", "no_leader"]

    def on_request(request: Message) -> Message | None:
        if not (faults and request.calls("complete")):
            return None
        if (fault := faults.pop()) == "close":
            raise ConnectionError
        response = Message.error("disk_full" if fault == "item" else fault)
        if fault == "item" and request.calls("complete_batch"):
            return Message("HTTP/1.1 200 OK", response.headers, b'{"items": [%s], "next": [], "rev": 1}' % response.body)
        return response

    rig.proxy.on_request = on_request
    rig.add("a", "echo", {"value": 1}, max_attempts=1)
    rig.start_worker()
    expect(rig.ended("a").get("result") == 1, "the result is lost")


@_case
def _outage(rig: Rig) -> None:
    """Keep claiming after an outage."""

    def refuse(_: Message) -> None:
        raise ConnectionError

    rig.add("a", "echo", {"value": 1})
    rig.start_worker()
    rig.ended("a")
    rig.proxy.on_request = refuse
    rig.proxy.disconnect()
    time.sleep(2)
    rig.proxy.on_request = lambda _: Message("HTTP/1.1 502 Bad Gateway", {}, b"<html>Bad Gateway</html>")
    time.sleep(1)
    rig.proxy.on_request = lambda _: None
    rig.add("b", "echo", {"value": 1})
    rig.ended("b")


@_case
def _omitted_result(rig: Rig) -> None:
    """Omit a result that can't be stored."""

    def on_request(request: Message) -> Message | None:
        if not (request.calls("complete") and b'"unwanted"' in request.body):
            return None
        body = {"error": "invalid result", "code": "invalid_argument", "retryable": False, "applied": "no", "details": {}}
        return Message.with_json("HTTP/1.1 400 Bad Request", body)

    rig.proxy.on_request = on_request
    rig.add("large", "big", {"bytes": 300_000})
    rig.add("rejected", "echo", {"value": "unwanted"})
    rig.start_worker()
    for job in "large", "rejected":
        found = rig.ended(job)
        expect(found.get("result_omitted"), f"the job `{job}` has completed without `result_omitted`")
        expect(found.get("result") is None, f"the job `{job}` has a substitute for its result")
        _ran_once(rig, f"start {job}")


def _add_reader(rig: Rig, job: str, **completion: object) -> None:
    """Add a job whose argument refers to the result of a job that has completed with these fields."""
    source = f"{job}-input"
    rig.add(source, "unknown", {}, queue="elsewhere")
    token = rig.call("POST /work/claim", node_id="suite", queues=["elsewhere"])["work"]["token"]
    rig.call("POST /work/complete", work_id=source, token=token, **completion)
    rig.add(job, "echo", {"value": {"$result": source}}, depends_on=[source])


@_case
def _references(rig: Rig) -> None:
    """Resolve or refuse `$result`."""
    _add_reader(rig, "a", result=42)
    _add_reader(rig, "b", result_omitted="it is too large")
    rig.start_worker()
    job = rig.ended("a", "failed", "completed")
    expect(job["state"] == "failed" or job.get("result") == 42, f"the job completed with {job.get('result')}")
    expect(rig.ended("b", "failed")["attempt"] == 1, "a job was retried, although the result that it needs is omitted")
    expect(not rig.times("start b"), "the worker ran a handler whose argument is an omitted result")


@_case
def _unknown_fields(rig: Rig) -> None:
    """Ignore unknown fields."""

    def on_response(_: Message, response: Message) -> None:
        body: Any = json.loads(response.body)
        for fields in [body, body.get("work"), *body.get("items", [])]:
            if isinstance(fields, dict):
                fields["from_a_later_release"] = {"value": [1]}
        response.body = json.dumps(body).encode()

    rig.proxy.on_response = on_response
    rig.add("a", "sleep", {"seconds": 4}, lease_ms=3000, max_attempts=1)
    rig.start_worker()
    rig.ended("a")


@_case
def _failover(rig: Rig) -> None:
    """Try the other servers."""
    with listener() as closed:
        refusing = address_of(closed)
    rig.add("a", "sleep", {"seconds": 0}, max_attempts=1)
    rig.start_worker(refusing, address_of(rig.listen()))  # The second one accepts connections, and never responds.
    rig.ended("a", seconds=2 * TIMEOUT)


@_case
def _waiting_heartbeat(rig: Rig) -> None:
    """Keep a waiting heartbeat open."""

    def on_response(request: Message, response: Message) -> None:
        if request.calls("heartbeat") and json.loads(response.body).get("lost"):
            raise ConnectionError  # The next heartbeat reports the loss only if it lists the job.

    rig.add("a", "sleep", {"seconds": 100})
    rig.add("b", "sleep", {"seconds": 100})
    rig.start_worker(rig.proxy.address)
    rig.printed("start a")
    rig.printed("start b")
    time.sleep(2)
    rig.proxy.on_response = on_response
    rig.call("POST /work/cancel", work_id="b")
    rig.printed("stop b", 4)
    time.sleep(1)
    os.killpg(rig.worker.pid, signal.SIGKILL)
    rig.until(lambda: rig.get("a")["state"] not in ("claimed", "running"), "the killed worker's job wasn't requeued", 15)


@_case
def _shutdown(rig: Rig) -> None:
    """Shut down gracefully."""

    def on_response(request: Message, response: Message) -> None:
        if _grants(request, response):
            rig.proxy.on_response = lambda *_: None
            rig.worker.terminate()
            time.sleep(0.5)

    rig.add("a", "sleep", {"seconds": 3}, max_attempts=1)
    rig.start_worker()
    rig.printed("start a")
    rig.proxy.on_response = on_response
    rig.add("b", "echo", {"value": 1}, max_attempts=1)
    rig.until(lambda: rig.worker.poll() is not None, "the worker didn't exit after SIGTERM")
    rig.ended("a", seconds=0)
    rig.ended("b", "pending", "completed", seconds=0)


@_case
def _rotate(rig: Rig) -> None:
    """Rotate the queues."""
    for queue, task in ("first", "sleep"), ("second", "other"):
        items = [
            {"work_id": f"{queue}-{it}", "queue": queue, "work_type": task, "payload": {"seconds": 0.1}} for it in range(40)
        ]
        rig.call("POST /work/add_batch", items=items)
    rig.start_worker()

    def starts() -> list[str]:
        return [text.partition("-")[0] for text, _ in rig.lines if text.startswith("start ")]

    rig.until(lambda: len(starts()) >= 20, "the worker didn't start 20 jobs")
    expect(len(set(starts()[:20])) == 2, "the first 20 jobs all came from one queue")


@_case
def _closed_pin(rig: Rig) -> None:
    """Verify the server before you send the token."""
    _, pin, secret = rig.token.split("_", 2)
    key, chain, received = rig.folder / "impostor.key", rig.folder / "impostor.pem", list[bytes]()
    options = [
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:prime256v1",
        "-nodes",
        "-days",
        "1",
        "-subj",
        "/CN=impostor",
        "-addext",
    ]
    names = f"subjectAltName=DNS:{pin}.quorate.internal,IP:127.0.0.1"
    subprocess.run(["openssl", *options, names, "-keyout", key, "-out", chain], check=True, capture_output=True)
    chain.write_text(chain.read_text() + rig.authority)  # Anyone can get the real CA's certificate.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(chain, key)

    def impersonate(connection: socket.socket) -> None:
        if connection.recv(1, socket.MSG_PEEK) == b"\x16":
            connection = context.wrap_socket(connection, server_side=True)
        with connection, connection.makefile("rb") as stream:
            received.append(bytes(request := Message.read(stream)))
            is_for_authority = request.first_line.startswith("GET /ca")
            connection.sendall(
                bytes(
                    Message("HTTP/1.1 200 OK", {}, rig.authority.encode()) if is_for_authority else Message.error("not_ready")
                )
            )

    serve(impostor := rig.listen(), impersonate)
    rig.add("a", "echo", {"value": 1})
    rig.start_worker(address_of(impostor))
    rig.ended("a")
    expect(not any(secret.encode() in it for it in received), "the worker sent its token to an impostor")


@_case
def _closed_mask(rig: Rig) -> None:
    """Mask the token in errors."""
    rig.add("a", "fail", {"message": f"GET failed with Bearer {rig.token}"}, max_attempts=1)
    rig.start_worker()
    error = rig.ended("a", "failed")["error"]
    expect("GET failed" in error and rig.token.split("_", 2)[2] not in error, "the job's error has the worker's token")


@_case
def _replay(rig: Rig) -> None:
    """Replay saved values."""
    _suspended(rig)
    _resume(rig)
    _ran_once(rig, "step a first", "step a second", "step a last")


@_case
def _released(rig: Rig) -> None:
    """End the run when a wait releases the job."""
    requests = list[Message]()
    rig.proxy.on_request = requests.append
    _suspended(rig)
    rig.printed("stop a")
    has_asked = any(it.calls("proceed") and b'"last"' in it.body for it in requests)
    expect(not (has_asked or rig.times("step a last")), "the handler continued after its job was released")
    _resume(rig)


@_case
def _saved_errors(rig: Rig) -> None:
    """Save a step's final error."""
    _suspended(rig, fails=True, undoes=True)
    _resume(rig)
    _ran_once(rig, "step a second", "step a undo")


@_case
def _forget(rig: Rig) -> None:
    """Name the unhandled errors when the job fails."""
    rig.add("a", "steps", {"fails": True})
    rig.start_worker()
    expect(rig.ended("a", "failed")["attempt"] == 1, "the job was retried after a step's final error")
    rig.call("POST /work/retry", work_id="a")
    rig.ended("a", "failed")
    rig.until(
        lambda: len(rig.times("step a second")) == 2, "an operator's retry didn't run the failed step again (send `forget`)", 5
    )
    _ran_once(rig, "step a first")


@_case
def _read_only(rig: Rig) -> None:
    """Run no step of a dead letter."""
    rig.call("PUT /queues/source", dead_letters_to="first")
    rig.add("a", "steps", {}, queue="source", max_attempts=1)
    token = rig.call("POST /work/claim", node_id="suite", queues=["source"])["work"]["token"]
    rig.call("POST /work/fail", work_id="a", token=token, retry=False)
    rig.start_worker()
    rig.printed("stop a")
    expect(not rig.times("step a first"), "a step ran, although its value can't be saved")


@_case
def _unsaved(rig: Rig) -> None:
    """Don't act on an unsaved outcome unnoticed."""
    rejections, marks = list[float](), list[float]()

    def on_request(request: Message) -> Message | None:
        if request.calls("start") and json.loads(request.body).get("unsaved"):
            marks.append(time.monotonic())
        if _saved_step(request) and time.monotonic() < min(rejections, default=time.monotonic()) + 2:
            rejections.append(time.monotonic())
            return Message.error("disk_full")
        return None

    rig.proxy.on_request = on_request
    _suspended(rig)
    expect(rig.printed("step a second") > min([*marks, rejections[0] + 2]), "the next step ran before a save or a mark")
    _resume(rig)
    _ran_once(rig, "step a first", "step a second")


@_case
def _second_signal(rig: Rig) -> None:
    """Requeue running jobs on a second signal."""
    rig.add("a", "sleep", {"seconds": 100})
    rig.add("b", "sleep", {"seconds": 100}, max_attempts=1)
    rig.start_worker()
    rig.printed("start a")
    rig.printed("start b")
    rig.worker.terminate()
    time.sleep(1)
    rig.worker.terminate()
    rig.until(lambda: rig.worker.poll() is not None, "the worker didn't exit after the second SIGTERM", 15)
    rig.ended("b", "failed")
    job = rig.call("POST /work/claim", node_id="suite", queues=["first"], wait_ms=3000)["work"]
    expect(job and job["attempt"] == 1, "the job wasn't requeued, or has used an attempt")


def _ran_other_code(rig: Rig, job: str, calls: list[str]) -> None:
    """Add a job whose first run, with other code, made these calls."""
    rig.add(job, "steps", {"undoes": True}, max_attempts=1)
    lease = {"work_id": job, "token": rig.call("POST /work/claim", node_id="suite", work_types=["steps"])["work"]["token"]}
    for name in calls:
        if name == "go":
            rig.call("POST /work/send", work_id=job, topic=name)
            rig.call("POST /work/wait", **lease, name=name, topics=[name], workflow=True)
        else:
            rig.call("POST /work/save", **lease, step=name, value=None, workflow=True)
    rig.call("POST /work/release", **lease, delay_ms=3_600_000)


@_case
def _path(rig: Rig) -> None:
    """Ask before a new step, a new wait and the end."""
    # Each job is named after the point at which it must stop.
    histories = {"step": ["first"], "wait": ["first", "second"], "end": ["first", "second", "go", "last"]}
    for job, calls in histories.items():
        _ran_other_code(rig, job, [*calls, "refund"])
    for job in histories:
        rig.call("POST /work/change", work_id=job, delay_ms=0)
    rig.start_worker()

    def is_stopped(job: str) -> bool:
        found = rig.get(job)
        steps = [text for text, _ in rig.lines if text.startswith("step ")]
        expect(not steps, f"the worker ran {steps}, although it hadn't called the saved step `refund`")
        expect("ended_at_ms" not in found, f"the job `{job}` is {found['state']} instead of stopped")
        expect(not found.get("waiting_for"), f"the job `{job}` waits instead of being stopped")
        return bool(found["saved"].get("stopped"))

    # The second run shows that the first one has ended, and has used no attempt.
    rig.until(lambda: all(is_stopped(it) and len(rig.times(f"stop {it}")) >= 2 for it in histories), "the jobs didn't stop")


@_case
def _interrupted(rig: Rig) -> None:
    """Send a step's attempt limit."""

    def on_request(request: Message) -> None:
        if _saved_step(request) == "second":  # The attempt ends as in a crash, before the outcome is stored.
            rig.proxy.on_request = lambda _: None
            rig.call("POST /work/fail", work_id="a", token=json.loads(request.body)["token"], retry_in_ms=0)

    rig.proxy.on_request = on_request
    _suspended(rig, undoes=True)
    _ran_once(rig, "step a second")
    expect("interrupted" in rig.ended("a", "failed")["error"], "the job's error doesn't say that a step was interrupted")
    rig.until(lambda: len(rig.times("stop a")) == 2, "the handler didn't end")
    expect(not rig.times("step a undo"), "the handler undid a step that may have succeeded")
    rig.call("POST /work/retry", work_id="a")
    _resume(rig)
