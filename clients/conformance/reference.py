"""A small worker with all duties of docs/worker-protocol.md. `reference.py N` omits duty N, to show that its case fails."""

import base64
import hashlib
import http.client
import json
import os
import signal
import ssl
import sys
import threading
import time
import uuid
from contextlib import closing, suppress
from typing import Any
from urllib.parse import urlsplit

NAME, TOKEN = f"reference-{os.getpid()}", os.environ.get("QUEUE_ACCESS_TOKEN", "")
TASKS = ["echo", "sleep", "fail", "big", "steps", "other"]
servers = [urlsplit(it).netloc for it in os.environ["QUEUE_ADDR"].split(",")]
running: dict[int, Attempt] = {}
stopping = threading.Event()


def duty(number: int, part: str = "") -> bool:
    """Return whether this worker does a duty, or a part of it. `reference.py N:PART` omits only that part."""
    return sys.argv[1:] not in ([str(number)], [f"{number}:{part}"])


def say(*words: str) -> None:
    """Print a line for the suite."""
    os.write(1, f"{' '.join(words)}\n".encode())


def connect(server: str, timeout: float) -> http.client.HTTPConnection:
    """Return a connection. With a pin, it trusts only the pinned CA."""
    if not TOKEN.startswith("q1_"):
        return http.client.HTTPConnection(server, timeout=timeout)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = http.client.HTTPSConnection(server, timeout=timeout, context=context)
    if duty(16):
        with closing(connection):
            connection.request("GET", "/ca")
            authority = ssl.PEM_cert_to_DER_cert(connection.getresponse().read().decode())
        pin = base64.b32encode(hashlib.sha256(authority).digest()).decode().rstrip("=").lower()
        if pin != TOKEN.split("_")[1]:
            raise ConnectionError("the server has another CA")
        http.client.HTTPConnection.connect(connection)
        verifying = ssl.create_default_context(cadata=authority)
        connection.sock = verifying.wrap_socket(connection.sock, server_hostname=f"{pin}.quorate.internal")
    return connection


def call(path: str, body: dict[str, Any] | None = None) -> Any:
    """Send one request. Return its response, or a retryable error if there is none."""
    server, response = servers[0], {"code": "no_response", "retryable": True}
    timeout = 2 + (body or {}).get("wait_ms", 0) / 1000
    with suppress(OSError, ValueError, http.client.HTTPException), closing(connect(server, timeout)) as connection:
        headers = {"Authorization": f"Bearer {TOKEN}"} if TOKEN else {}
        connection.request("GET" if body is None else "POST", f"/work/{path}", json.dumps(body) if body else None, headers)
        response = json.load(connection.getresponse())
    if not duty(11) and "from_a_later_release" in response:
        os._exit(1)
    if response.get("retryable"):
        if duty(12) and servers[0] == server:
            servers[:] = [*servers[1:], server]
        time.sleep(0.1)
    return response


class EndedError(Exception):
    """The job is lost, cancelled or released, so there is no outcome to report."""


class StepError(Exception):
    """A step's final error. The arguments are the message and the step's name."""


class Attempt:
    """A claimed job."""

    def __init__(self, job: Any) -> None:
        self.job, self.id, self.lost = job, job["work_id"], threading.Event()
        self.lease = {"work_id": self.id, "token": job["token"]}
        self.is_cancelled = False
        self.ends_at = time.monotonic() + job["lease_expires_in_ms"] / 1000
        self.due_at = time.monotonic() + job["lease_ms"] / 3000

    def post(self, verb: str, *, repeats: bool = True, **fields: object) -> Any:
        """Repeat a call until a server accepts or rejects it, or the job is lost."""
        while (response := call(verb, self.lease | fields)).get("retryable") and repeats and not self.lost.is_set():
            pass
        self.is_cancelled |= response.get("code") == "stale_token" and response["details"].get("state") == "cancelled"
        return response

    def confirm_stop(self) -> None:
        """Release a cancelled job, so that the jobs behind it may start."""
        deadline = time.monotonic() + 3
        while call("release", self.lease).get("retryable") and time.monotonic() < deadline:
            pass

    def run(self) -> None:
        """Run the job, and report its outcome."""
        try:
            response = self.post("complete", result=self.handle(self.arguments()), repeats=duty(7))
            code = response.get("code")
            is_invalid = code in ("invalid_json", "invalid_argument") and duty(9, "invalid")
            if (code == "payload_too_large" or is_invalid) and duty(9):
                self.post("complete", result_omitted=f"the server rejected it ({code}). Return JSON of up to 256 KiB")
        except EndedError:
            pass
        except StepError as error:
            self.post("fail", error=error.args[0], retry=False, forget=error.args[1:] * duty(21))
        except Exception as error:
            if duty(2):
                self.post("fail", error=str(error).replace(TOKEN, "***") if TOKEN and duty(17) else str(error))
        finally:
            if self.is_cancelled and duty(4, "release"):
                self.confirm_stop()
            del running[self.job["token"]]

    def arguments(self) -> Any:
        """Return the payload, with the results that it refers to."""
        return {name: self.resolve(value) for name, value in self.job["payload"].items()}

    def resolve(self, value: Any) -> Any:
        """Replace a reference, or the references in a list, with results."""
        if isinstance(value, list):
            return [self.resolve(item) for item in value]
        if not (isinstance(value, dict) and list(value) == ["$result"] and duty(10)):
            return value

        source = value["$result"]
        while (found := call(f"get/{source}")).get("retryable"):
            pass
        if "result_omitted" in found and duty(10, "omitted"):
            raise StepError(f"the result of job {source} is omitted: {found['result_omitted']}")
        if found.get("state") != "completed" or found.get("tombstone"):
            raise StepError(f"the result of job {source} can't be read")
        return found.get("result")

    def handle(self, payload: Any) -> Any:
        """Return the job's result."""
        say("start", self.id)
        try:
            match self.job["work_type"]:
                case "echo":
                    return payload["value"]
                case "big":
                    return "x" * payload["bytes"]
                case "steps":
                    return Workflow(self).run(payload)
                case "sleep" | "other" if self.lost.wait(payload["seconds"]):
                    time.sleep(payload.get("cleanup", 0))
                    raise EndedError
                case "sleep" | "other":
                    return None
            raise RuntimeError(payload.get("message", "unknown task"))
        finally:
            say("stop", self.id)


class Workflow:
    """One run of the task `steps`."""

    def __init__(self, attempt: Attempt) -> None:
        self.attempt, self.called = attempt, list[tuple[str, str]]()
        self.saved = call(f"saved/{attempt.id}?token={attempt.job['token']}&workflow=true&messages=true")

    def run(self, payload: Any) -> Any:
        """Return the job's result."""
        self.step("first")
        try:
            self.step("second", fails=payload.get("fails", False), max_attempts=1 if duty(26) else None)
        except StepError:
            if not payload.get("undoes"):
                raise
            self.step("undo")
        value = self.receive("go")
        self.step("last")
        self.proceed()
        return value

    def proceed(self, **fields: Any) -> None:
        """End the run unless the server allows this call, or without one, the job's end."""
        if not duty(25):
            return
        response = self.attempt.post("proceed", called=self.called, **fields)
        if response.get("status") != "allowed":
            print(response.get("reason") or response, file=sys.stderr)
            raise EndedError

    def step(self, name: str, *, fails: bool = False, max_attempts: int | None = None) -> None:
        """Replay or run a step."""
        self.called.append(("step", name))
        if name in self.saved["steps"] and duty(18):
            return
        if name in self.saved["errors"]:
            raise StepError(self.saved["errors"][name]["message"], name)
        if not self.saved.get("read_only"):
            self.proceed(step=name, max_attempts=max_attempts)
        elif duty(22):
            raise RuntimeError("the job is a dead letter")

        say("step", self.attempt.id, name)
        error = {"error": {"type": "Error", "message": "on purpose", "attempt": 1, "final": True}} if fails else {}
        if duty(20) or not fails:
            response = self.attempt.post("save", step=name, workflow=True, value=None, repeats=duty(23), **error)
            if "code" in response and duty(23):
                raise RuntimeError(response["code"])
        if fails:
            raise StepError("on purpose", name)

    def receive(self, name: str) -> Any:
        """Return the value of a message whose topic is this name."""
        self.called.append(("wait", name))
        if name not in self.saved["waits"]:
            self.proceed(wait=name)
        response = self.attempt.post("wait", name=name, topics=[name], workflow=True)
        if response.get("status") != "signalled" and duty(19):
            raise EndedError
        return (response.get("value") or {}).get("value")


def beat(attempts: list[Attempt], wait_ms: int = 0) -> None:
    """Send a heartbeat, and apply its response."""
    asked_at = time.monotonic()
    response = call("heartbeat", {"node_id": NAME, "items": [it.lease for it in attempts], "wait_ms": wait_ms})
    for item in response.get("items", []) + response.get("lost", []):
        if attempt := running.get(item["token"]):
            if item["status"] == "extended":
                attempt.ends_at = asked_at + item["lease_expires_in_ms"] / 1000
            elif duty(4):
                attempt.is_cancelled |= item["status"] == "cancel_requested"
                attempt.lost.set()
                if not duty(4, "wait"):
                    attempt.confirm_stop()


def keep_leases() -> None:
    """Renew the leases that are due, and stop the jobs whose leases have run out."""
    while True:
        for attempt in list(running.values()):
            if attempt.is_cancelled and not duty(4, "renew"):
                continue
            if time.monotonic() > attempt.ends_at and not attempt.is_cancelled and duty(5):
                attempt.lost.set()
            elif time.monotonic() > attempt.due_at and duty(3):
                attempt.due_at = time.monotonic() + attempt.job["lease_ms"] / 3000
                threading.Thread(target=beat, args=[[attempt]], daemon=True).start()
        time.sleep(0.05)


def listen() -> None:
    """Keep a waiting heartbeat open."""
    while duty(13):
        beat([it for it in list(running.values()) if not it.lost.is_set()], 20_000)


def stop(*_: object) -> None:
    """Stop claiming. At the second signal, also requeue the running jobs, or fail those with one attempt."""
    if stopping.is_set() and duty(24):
        for attempt in list(running.values()):
            attempt.lost.set()
            if attempt.job["max_attempts"] == 1 and duty(24, "single"):
                attempt.post("fail", error="the worker was stopping")
            else:
                attempt.post("release")
    stopping.set()


def main() -> None:
    """Work until SIGTERM."""
    if duty(14):
        signal.signal(signal.SIGTERM, stop)
    for loop in keep_leases, listen:
        threading.Thread(target=loop, daemon=True).start()
    queues, request_id = ["first", "second"], uuid.uuid4().hex
    while not stopping.is_set():
        if len(running) >= 2:
            time.sleep(0.01)
            continue
        claim = {"node_id": NAME, "queues": queues, "work_types": TASKS * duty(1), "wait_ms": 2000, "request_id": request_id}
        response = call("claim", claim)
        if "code" in response and not (response["retryable"] and duty(8)):
            sys.exit(response["code"])
        if "code" not in response or not duty(6):
            request_id, queues = uuid.uuid4().hex, queues[::-1] if duty(15) else queues
        if (job := response.get("work")) and job.get("lost"):
            call("release", {"work_id": job["work_id"], "token": job["token"]})
        elif job:
            attempt = Attempt(job)
            if stopping.is_set():
                attempt.post("release", unstarted=True)
            else:
                running[job["token"]] = attempt
                threading.Thread(target=attempt.run).start()
    while running:
        time.sleep(0.05)


if __name__ == "__main__":
    main()
