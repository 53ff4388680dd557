"""Everything around a worker: the connection to the server, the systems that steps call, and the senders of messages."""

import asyncio
import json
import re
from contextlib import closing, suppress
from time import monotonic
from typing import Any

from cases import ERROR_RATE, Case
from processes import Client, Server
from programs import SETS, TOPICS
from testing.network import HOST
from testing.proxy import Message

#: The faults, and patterns of the requests at which they can occur.
FAULTS = {
    "kill-before": ".*",
    "kill-after": "(?!execute).*",
    "drop": "(?!execute).*",  # The response is lost.
    "drain": ".*",
    "shortage": "save|proceed-save|backoff|page",  # The next few saves and pages of children are rejected.
    "shortage-kill": "save|proceed-save|backoff|page",  # The worker dies before the shortage ends.
    "shutdown": "execute",  # SIGTERM reaches the worker, its scripts and their steps.
    "age": "backoff",  # A step's backoff exceeds the queue's maximum age.
}
_PATTERNS = FAULTS | {"none": ""}
MAX_AGE_MS = 6000
#: How long a job is released in a shortage. The clients' own 5 s would only slow the test down.
_SHORTAGE_DELAY_MS = 50
#: An operator cancels a job that was stopped this often. A deploy that is rolled back lasts at most two runs.
_STOPS_MAX = 4
_STATUSES = {"disk_full": "503 Service Unavailable", "queue_full": "429 Too Many Requests"}


class Proxy:
    """Serves one worker process at a time. Jobs are held at their requests, so that one signal interrupts many jobs."""

    def __init__(self, server: Server, client: Client, cases: list[Case]) -> None:
        self._server, self._cases = server, {it.path.name: it for it in cases}
        self._errors = ["error"] * 4 + ["refuse", "retry"] * (client.name != "shell")
        self._is_unchecked = client.is_unchecked
        #: Each job's future says whether the worker survived.
        self.held: dict[Case, asyncio.Future[bool]] = {}
        #: asyncio itself keeps only weak references to these tasks.
        self.connections: list[asyncio.Task[None] | None] = []
        self.last_request, self.has_worker = monotonic(), asyncio.Event()
        self._worker = ""

    async def end_leases(self) -> None:
        """Have a newer session replace the killed worker. Short leases would also expire on a busy machine."""
        await self._server.call("POST /work/claim", node_id=self._worker, session=2**52, queues=["empty"])

    def resume(self, *, is_alive: bool) -> None:
        """Forward or discard the held requests."""
        while self.held:
            self.held.popitem()[1].set_result(is_alive)

    async def serve_step(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Decide the duration and the outcome of one execution of a step."""
        self.connections.append(asyncio.current_task())
        with closing(writer), suppress(ConnectionError, asyncio.CancelledError):
            if not (line := await reader.readline()):
                return
            job, token, name = line.decode().split()
            case = self._cases[job]
            random = case.random(name, sum(it[1:3] == ("execute", name) for it in case.history()))
            fails = random.random() < ERROR_RATE and name != "removed"
            outcome = f"{random.choice(self._errors) if fails else 'value'}-{random.randrange(20, 100)}"
            case.log(token, "execute", name, outcome)
            await self._arrive(case, "execute", token)
            await asyncio.sleep(random.choice([0, 0, 0.01, 0.04, 0.15]))
            writer.write(f"{outcome}\n".encode())

    async def serve_http(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward the requests of one connection."""
        self.connections.append(asyncio.current_task())
        with closing(writer), suppress(ConnectionError, asyncio.CancelledError):
            responses, upstream = await asyncio.open_connection(HOST, self._server.port)
            with closing(upstream):
                following = asyncio.create_task(Message.receive(reader))
                while request := await following:
                    following = asyncio.create_task(Message.receive(reader))
                    request = self._with_session(request)
                    if calls := self._calls(request):
                        writer.write(bytes(await self._forward(request, calls, responses, upstream)))
                        continue

                    # The server must notice when a worker abandons a long poll.
                    upstream.write(bytes(request))
                    receiving = asyncio.create_task(Message.receive(responses))
                    await asyncio.wait([receiving, following], return_when=asyncio.FIRST_COMPLETED)
                    if receiving.cancel() or not (response := receiving.result()):
                        return
                    writer.write(bytes(response))

    def _with_session(self, request: Message) -> Message:
        """Give a request that claims a session, which `end_leases` can replace."""
        if "/work/claim" in request.first_line:
            claim = {"session": 1} | json.loads(request.body)
            self._worker = claim["node_id"]
            self.has_worker.set()
            return Message.with_json(request.first_line, claim)
        if b'"next":{' in request.body:  # A report that also claims.
            report = json.loads(request.body)
            report["next"].setdefault("session", 1)
            return Message.with_json(request.first_line, report)
        return request

    def _calls(self, request: Message) -> list[tuple[Case, str, Any]]:
        """Return the job, the kind and the fields of each call in a request."""
        if found := re.match(r"GET /work/(saved|children)/([\w-]+)\S*token=(\d+)", request.first_line):
            return [(self._cases[found[2]], "read" if found[1] == "saved" else "rows", {"token": found[3]})]
        found = re.match(r"POST /work/(proceed|save|wait|start|release|restart|fail|complete|children)", request.first_line)
        if not found:
            return []
        kind, fields = found[1], json.loads(request.body)
        if kind == "children":
            return [(self._cases[fields["work_id"]], "page", fields)]
        if kind == "proceed" and fields.get("save"):
            kind = "proceed-save"
        elif kind == "save" and "step" not in fields:
            kind = "checkpoint"
        elif kind == "save" and "error" in fields and not fields["error"].get("final"):
            kind = "backoff"
        return [(self._cases[it["work_id"]], kind, it) for it in fields.get("items", [fields])]

    async def _forward(
        self,
        request: Message,
        calls: list[tuple[Case, str, Any]],
        responses: asyncio.StreamReader,
        upstream: asyncio.StreamWriter,
    ) -> Message:
        faults = [await self._arrive(case, kind, fields["token"]) for case, kind, fields in calls]
        case, kind, fields = calls[0]
        if "shortage" in faults and (code := await self._rejection(case, kind, fields)):
            name = fields["save"]["step"] if kind == "proceed-save" else fields.get("step") or fields["name"]
            case.log(fields["token"], "rejected", name, "items" * bool(fields.get("items")))
            error = {"error": "no space", "code": code, "retryable": True, "applied": "no", "details": {}}
            return Message.with_json(f"HTTP/1.1 {_STATUSES[code]}", error)
        if "shortage" in faults and kind == "page":  # Only a prefix fits.
            request = Message.with_json("POST /work/children HTTP/1.1", fields | {"items": fields.get("items", [])[:1]})
        if case.fault.startswith("shortage") and kind == "release" and 4000 < fields.get("delay_ms", 0) <= 10_000:
            request = Message.with_json("POST /work/release HTTP/1.1", fields | {"delay_ms": _SHORTAGE_DELAY_MS})
        if "age" in faults:
            fields["error"]["retry_in_ms"] = MAX_AGE_MS + 1000
            request = Message.with_json("POST /work/save HTTP/1.1", fields)
        if self._is_unchecked and kind.startswith("proceed") and not fields.get("caught_up"):
            request = Message.with_json("POST /work/proceed HTTP/1.1", fields | {"changed": ["*"]})

        upstream.write(bytes(request))
        reply = await Message.receive(responses)
        if not reply:
            raise ConnectionResetError

        response = json.loads(reply.body)
        items = response.get("items") if kind != "rows" else None
        for call, item in zip(calls, items or [response] * len(calls), strict=True):
            await self._record(*call, item)
        if "shortage" in faults and kind == "read" and self._postpones(case, int(fields["token"])):
            reply = Message.with_json("HTTP/1.1 200 OK", response | {"postpone_ms": _SHORTAGE_DELAY_MS})
        if "kill-after" in faults:
            await self._hold(*(call[0] for call in calls))
        if "drop" in faults:
            raise ConnectionResetError
        return reply

    async def _rejection(self, case: Case, kind: str, fields: Any) -> str | None:
        """Return the code with which a cluster that is short of space rejects a request, if it does."""
        if kind not in ("save", "proceed-save", "backoff", "wait", "page") or (kind == "wait" and fields.get("keep_lease")):
            return None
        # A severe shortage also rejects empty pages, and the saves of a job with an unread set.
        is_severe = case.random("severity", case.at).random() < 0.25
        if kind == "wait":
            return None if fields["name"].startswith(SETS) else "disk_full"
        if kind != "page":
            waits = (await self._server.call(f"GET /work/saved/{case.path.name}?workflow=true")).get("waits", {})
            has_unread_set = any(name.startswith(SETS) and not it["read"] for name, it in waits.items())
            return None if has_unread_set and not is_severe else "disk_full"
        counts = (await self._server.call(f"GET /work/children/{case.path.name}?name={fields['name']}")).get("counts")
        if counts and fields.get("offset", 0) + len(fields.get("items", [])) <= counts["added"]:
            return None  # A repeat.
        if is_severe or not fields.get("items"):
            return "disk_full" if is_severe else None
        return case.random("page", len(case.requests)).choice(["disk_full", "queue_full", None])

    def _postpones(self, case: Case, token: int) -> bool:
        """Decide whether a run must not begin."""
        has_begun = any(it[:2] == (token, "begin") for it in case.history())
        if postpones := not has_begun and case.random("postpone", len(case.requests)).random() < 0.5:
            case.log(token, "postponed")
        return postpones

    async def _arrive(self, case: Case, kind: str, token: object) -> str | None:
        """Count a request, hold it if necessary, and return the fault that applies to it."""
        if case in self.held:
            await self._hold(case)
        self.last_request, number, fault = monotonic(), len(case.requests), None
        case.requests.append(kind)
        if case.interrupted_at is None and number >= case.at and re.fullmatch(_PATTERNS[case.fault], kind):
            case.interrupted_at, fault = number, case.fault
            case.log(token, "fault", fault, kind)
        if case.interrupted_at is not None and case.fault.startswith("shortage"):
            left = case.interrupted_at + case.random("shortage", case.at).choice([1, 2, 3, 5, 8, 13]) - number
            fault = "shortage" if left > 0 else "kill-before" if left == 0 and case.fault == "shortage-kill" else None
        if fault in ("kill-before", "drain", "shutdown"):
            await self._hold(case)
        if (random := case.random("message", number)).random() < 0.15 and "receive" in str(case.program):
            topic, value = random.choice(TOPICS), f"message-{number}"
            for _ in range(random.randint(1, 2)):
                await self._send(case, topic, value)
        return fault

    async def _hold(self, *cases: Case) -> None:
        futures = [self.held.setdefault(it, asyncio.Future()) for it in cases]
        if not await futures[0]:
            raise ConnectionResetError

    async def _record(self, case: Case, kind: str, fields: Any, response: Any) -> None:
        token = fields["token"]
        if "code" in response:
            case.log(token, "refused", kind, response["code"])
        elif kind in ("save", "backoff", "checkpoint"):
            case.log(token, kind, fields.get("step", ""))
        elif kind.startswith("proceed"):
            await self._record_proceed(case, fields, response)
        elif kind == "page":
            case.log(token, "page", fields["name"], "items" * bool(fields.get("items")))
        elif kind == "start" and "unsaved" in fields:
            case.log(token, "unsaved", fields["unsaved"])
        elif kind in ("release", "restart", "fail", "complete"):
            case.log(token, "report", kind, *fields.get("forget", []))
        elif kind == "wait" and response["status"] != "waiting":
            value = response.get("value")
            case.log(token, "waited", fields["name"], value.get("value", "") if isinstance(value, dict) else "")
        elif kind == "wait":
            if not fields.get("keep_lease"):
                case.log(token, "report", "wait")
            if fields["name"].startswith("wait"):
                await self._end_wait(case, fields["name"])

    async def _record_proceed(self, case: Case, fields: Any, response: Any) -> None:
        token, job = fields["token"], case.path.name
        if fields.get("save"):
            case.log(token, "save", fields["save"]["step"])
        if response["status"] == "allowed" and fields.get("step"):
            case.log(token, "started", fields["step"])
        elif response["status"] == "stopped" and "was interrupted" in response["reason"]:
            case.log(token, "report", "interrupted")
            # It rules out every call, so it may not be the requested step.
            case.log(token, "interrupted", response["reason"].split()[1])
        # Another branch's late request only learns that the attempt is over.
        elif response["status"] == "stopped" and "an earlier call has ended" not in response["reason"]:
            case.log(token, "report", "stopped")
            case.log(token, "stopped", "path", response["reason"])
            # The server itself tries again after the first stop. Its later delays would only slow the test down.
            stops = {it.token for it in case.history() if it.kind == "stopped"}
            if len(stops) > 1:
                await self._server.call(f"POST /work/{'retry' if len(stops) < _STOPS_MAX else 'cancel'}", work_id=job)

    async def _end_wait(self, case: Case, name: str) -> None:
        """Send the message of a receive without a timeout. Its number differs from all others, also after a restart."""
        restarts = max(int(it.name) for it in case.history() if it.kind == "begin")
        value = f"message-{restarts + 1}{int(name.removeprefix('wait')):04}"
        await self._send(case, name, value)

    async def _send(self, case: Case, topic: str, value: str) -> None:
        sent = await self._server.call("POST /work/send", work_id=case.path.name, topic=topic, value=value, key=value)
        case.log(0, "unsent" if "code" in sent else "sent", value, sent.get("code", topic))
