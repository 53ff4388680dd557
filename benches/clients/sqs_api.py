#!/usr/bin/env python3
"""Measures the SQS API on a closed cluster of three voters.

    benches/clients/sqs_api.py kills [--kills 20]           needs boto3 and haproxy
    benches/clients/sqs_api.py throughput [--seconds 10] [--callers 32] [--rounds 3]

`kills`: stock boto3, behind HAProxy as docs/sqs.md sets it up, sends, receives and deletes while the leader is killed again and
again. Exits with 1 if a call fails, or a message is lost or added twice.

`throughput`: callers send, receive and delete signed messages of 128 bytes, singly and by ten. In turn, the same callers add,
claim and complete jobs. They share the cores with the servers, so the table has the servers' processor time, too.
"""

import argparse
import asyncio
import hashlib
import hmac
import itertools
import json
import os
import socket
import ssl
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

from cluster import PORT, ROOT, VOTERS, Cluster, poll, wait_until

BODY = "x" * 128
NUMBERS = itertools.count()


def proxy_listens() -> bool:
    """Return whether HAProxy takes connections."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", PORT)) == 0


def kills(cluster: Cluster, key: dict[str, str], asked: argparse.Namespace) -> int:
    """Print the counts; return 1 if one is wrong."""
    import boto3

    settings = (ROOT / "docs/sqs.md").read_text().split("```haproxy\n")[1].split("```")[0]
    for host, voter in ((9, 0), *zip(VOTERS, VOTERS, strict=True)):
        settings = settings.replace(f"10.0.0.{host}:8770", f"127.0.0.1:{PORT + voter}")
    (cluster.folder / "haproxy.cfg").write_text(settings)
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)
    session = boto3.Session(key["access_key_id"], key["secret_access_key"], region_name="us-east-1")
    sqs = session.client("sqs", endpoint_url=f"https://127.0.0.1:{PORT}", verify=str(cluster.authority))
    sent, received, errors, took = [], [], Counter[str](), [0.0]
    sends_end, receives_end = threading.Event(), threading.Event()

    def call(action: Callable[..., Any], **fields: Any) -> Any:
        begun = time.monotonic()
        try:
            return action(QueueUrl="orders", **fields)
        except Exception as error:
            errors[repr(error)] += 1
            return {}
        finally:
            took.append(0 if "WaitTimeSeconds" in fields else time.monotonic() - begun)

    def send() -> None:
        while not sends_end.wait(0.01):
            if call(sqs.send_message, MessageBody=(body := str(next(NUMBERS)))):
                sent.append(body)

    def receive() -> None:
        while not receives_end.is_set():
            for message in call(sqs.receive_message, WaitTimeSeconds=1).get("Messages", []):
                received.append(message["Body"])
                call(sqs.delete_message, ReceiptHandle=message["ReceiptHandle"])

    proxy = subprocess.Popen(["haproxy", "-db", "-f", cluster.folder / "haproxy.cfg"], stderr=subprocess.DEVNULL)
    threads = [threading.Thread(target=work, daemon=True) for work in [send] * 2 + [receive] * 6]
    try:
        wait_until(proxy_listens, "HAProxy does not listen")
        sqs.create_queue(QueueName="orders")
        for thread in threads:
            thread.start()
        cluster.kill_leaders(asked.kills)
        sends_end.set()
        for thread in threads[:2]:
            thread.join()
        poll(lambda: set(sent) <= set(received), 90)
        receives_end.set()
        for thread in threads:
            thread.join()
    finally:
        proxy.kill()
    jobs = Counter(job["payload"] for job in cluster.jobs("orders"))
    faults = {"errors": errors.total(), "lost": len(set(sent) - set(received)), "added twice": jobs.total() - len(jobs)}
    print(f"{len(sent):,} sent, {len(received) - len(set(received))} received again, longest call {max(took):.2f} s")
    print(faults, *errors, sep="\n")
    return int(any(faults.values()))


class Caller:
    """One connection, which makes one call after the other."""

    def __init__(self, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter], token: str, key: dict[str, str]) -> None:
        (self._reader, self.writer), self._token, self._name = streams, token, f"w{next(NUMBERS)}"
        self._date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        self._id, self._scope = key["access_key_id"], f"{self._date[:8]}/us-east-1/sqs/aws4_request"
        self._key = f"AWS4{key['secret_access_key']}".encode()
        for part in self._scope.split("/"):
            self._key = hmac.digest(self._key, part.encode(), "sha256")

    async def _post(self, path: str, headers: str, body: bytes) -> Any:
        self.writer.write(f"POST {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)
        head = await self._reader.readuntil(b"\r\n\r\n")
        answer = await self._reader.readexactly(int(head.split(b"content-length: ")[1].split(b"\r")[0]))
        if not head.startswith(b"HTTP/1.1 2"):
            raise SystemExit(f"{path}: {answer.decode()}")
        return json.loads(answer)

    def _native(self, verb: str, **fields: Any) -> Awaitable[Any]:
        return self._post(f"/work/{verb}", f"Authorization: Bearer {self._token}", json.dumps(fields).encode())

    def sqs(self, action: str, **fields: Any) -> Awaitable[Any]:
        """Make a signed call."""
        body, names = json.dumps({"QueueUrl": "messages", **fields}).encode(), "host;x-amz-date;x-amz-target"
        signed = f"x-amz-date:{self._date}\nx-amz-target:AmazonSQS.{action}\n"
        request = f"POST\n/\n\nhost:localhost\n{signed}\n{names}\n{hashlib.sha256(body).hexdigest()}"
        text = f"AWS4-HMAC-SHA256\n{self._date}\n{self._scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
        signature = hmac.digest(self._key, text.encode(), "sha256").hex()
        authorization = f"AWS4-HMAC-SHA256 Credential={self._id}/{self._scope}, SignedHeaders={names}, Signature={signature}"
        headers = signed.replace("\n", "\r\n") + f"amz-sdk-invocation-id: {next(NUMBERS)}\r\nAuthorization: {authorization}"
        return self._post("/", headers, body)

    async def via_sqs(self, size: int) -> int:
        """Send, receive and delete; return the number of deleted messages."""
        entries = [{"Id": str(place), "MessageBody": BODY} for place in range(size)]
        await (self.sqs("SendMessage", MessageBody=BODY) if size == 1 else self.sqs("SendMessageBatch", Entries=entries))
        messages = (await self.sqs("ReceiveMessage", MaxNumberOfMessages=size))["Messages"]
        ends = [{"Id": str(place), "ReceiptHandle": it["ReceiptHandle"]} for place, it in enumerate(messages)]
        if size == 1:
            await self.sqs("DeleteMessage", **ends[0])
            return 1
        return len((await self.sqs("DeleteMessageBatch", Entries=ends))["Successful"])

    async def native(self, size: int) -> int:
        """Add, claim and complete; return the number of completed jobs. Like the SQS API's, these calls are safe to repeat."""
        jobs = [{"queue": "native", "work_id": f"job-{next(NUMBERS):032}", "payload": BODY} for _ in range(size)]
        claim = {"node_id": self._name, "queues": ["native"], "request_id": str(next(NUMBERS))}
        if size == 1:
            await self._native("add", **jobs[0])
            work = (await self._native("claim", **claim))["work"]
            await self._native("complete", work_id=work["work_id"], token=work["token"])
            return 1
        await self._native("add_batch", items=jobs)
        items = (await self._native("claim_batch", **claim, max=size))["items"]
        await self._native("complete_batch", items=[{"work_id": it["work_id"], "token": it["token"]} for it in items])
        return len(items)


async def throughput(cluster: Cluster, token: str, key: dict[str, str], asked: argparse.Namespace) -> int:
    """Print the medians and ranges of the rounds."""
    trust = ssl.create_default_context(cafile=cluster.authority)
    ports = [PORT + VOTERS[number % len(VOTERS)] for number in range(asked.callers)]
    callers = [Caller(await asyncio.open_connection("127.0.0.1", port, ssl=trust), token, key) for port in ports]
    await callers[0].sqs("CreateQueue", QueueName="messages")

    async def measure(way: Callable[[Caller, int], Awaitable[int]], size: int) -> tuple[float, float]:
        begun, spent, done = time.monotonic(), cluster.processor_seconds(), 0

        async def loop(caller: Caller) -> None:
            nonlocal done
            while time.monotonic() < begun + asked.seconds:
                count = await way(caller, size)
                done += count

        await asyncio.gather(*map(loop, callers))
        return done / (time.monotonic() - begun), (cluster.processor_seconds() - spent) / done * 1e6

    print("| batch size | messages/s | server µs per message | jobs/s | server µs per job |\n|---|---|---|---|---|")
    for size in (1, 10):
        rounds = [(*await measure(Caller.via_sqs, size), *await measure(Caller.native, size)) for _ in range(asked.rounds)]
        cells = (f"{statistics.median(it):,.0f} ({min(it):,.0f}-{max(it):,.0f})" for it in zip(*rounds, strict=True))
        print(f"| {size} | {' | '.join(cells)} |", flush=True)
    for caller in callers:
        caller.writer.close()
    return 0


def main() -> int:
    """Start the cluster, and measure."""
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("what", choices=["kills", "throughput"])
    for name, default in (("kills", 20), ("seconds", 10), ("callers", 32), ("rounds", 3)):
        options.add_argument(f"--{name}", type=int, default=default)
    asked = options.parse_args()
    with Cluster(is_closed=True) as cluster:
        key = cluster.call("GET", "/aws-key")
        if asked.what == "kills":
            return kills(cluster, key, asked)
        return asyncio.run(throughput(cluster, cluster.token, key, asked))


if __name__ == "__main__":
    sys.exit(main())
