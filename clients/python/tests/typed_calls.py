"""What type checkers say of tasks: mypy reads this file, and complains when an error that is ignored here is none."""

from typing import assert_type

import quorate

app = quorate.App()


@app.task(queue="mail", max_attempts=5)
def send(to: str, subject: str = "hello") -> int:
    return len(to + subject)


@app.task
async def fetch(address: str) -> list[str]:
    return [address]


@app.task
def count(lines: list[str]) -> int:
    return len(lines)


async def check() -> None:
    assert_type(send("a"), int)
    assert_type(send.add("a").result(), int)
    assert_type(send.options(delay=60).add("a", subject="b").result(), int)
    assert_type(await fetch("a"), list[str])
    assert_type(fetch.add("a").result(), list[str])
    assert_type(await (await fetch.add_async("a")).result(), list[str])
    count.add(fetch.add("a").output)
    assert_type(send.add_in_transaction(object(), "a").output, int)
    send.add_in_transaction("a")  # type: ignore[call-arg]
    send.add(1)  # type: ignore[arg-type]
    send.add()  # type: ignore[call-arg]
    send.add("a", topic="b")  # type: ignore[call-arg]
    send.options(unique=True, on_duplicate="replace").add("a")
    send.options(unique="a", on_duplicate="merge")  # type: ignore[arg-type]
    send.options(dely=1)  # type: ignore[call-arg]
    count.add(send.add("a").output)  # type: ignore[arg-type]


async def download(address: str) -> bytes:
    return address.encode()


async def check_steps(job: quorate.Claimed, other: quorate.AsyncClaimed) -> int:
    assert_type(job.step("a", send, "a", subject="b"), int)
    assert_type(await other.step("a", download, "a"), bytes)
    assert_type(await other.step("a", send, "a"), int)
    assert_type(job.last_checkpoint(type=int), int | None)
    assert_type((await other.receive("a", "a", 1, type=list[str])).value, list[str])
    job.step("a", send, 1)  # type: ignore[arg-type]
    with job:
        return 1


async def check_children(job: quorate.Claimed, other: quorate.AsyncClaimed) -> None:
    assert_type(job.call("a", send, "a", subject="b"), int)
    assert_type(job.call("a", fetch.options(priority=1).job("a")), list[str])
    assert_type(await other.call("a", fetch, "a"), list[str])
    assert_type(list(job.gather("a", [send.job("a")], timeout=1).results()), list[int])
    assert_type([it.result async for it in (await other.gather("a", map(send.job, "ab"))).outcomes("completed")], list[int])
    assert_type(app.client.start_batch([send.options(group=None).job("a"), {"payload": 1}]).result(), quorate.Counts)
    job.call("a", {"type": "send", "payload": {"to": "a"}})
    job.call("a", send, 1)  # type: ignore[call-overload]
    job.gather("a", [send.add("a")])  # type: ignore[arg-type]
