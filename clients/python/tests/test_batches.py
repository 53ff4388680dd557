"""Automatic batches are small, unless their jobs are related."""

import asyncio

import pytest

import quorate


@pytest.mark.parametrize("concurrently", [False, True])
@pytest.mark.parametrize("option", ["share", "group", "unique", "depends_on"])
def test_only_unrelated_adds_are_split_at_256_kib(monkeypatch, option, concurrently):
    requests, payloads = [], ["x" * 10_000] * 100 + ["x" * 300_000]

    async def send(_, items):
        requests.append(len(items))
        return [{"work_id": "a"}] * len(items)

    async def add():
        async with quorate.AsyncClient("127.0.0.1:1") as client:
            if concurrently:
                return await asyncio.gather(*(client.add(it, **{option: "a"}) for it in payloads))
            return await client.add_all(payloads, **{option: "a"})

    monkeypatch.setattr(quorate.aio.Session, "send_adds", send)
    assert len(asyncio.run(add())) == 101
    assert requests == ([26, 26, 26, 22, 1] if option == "share" else [101])
