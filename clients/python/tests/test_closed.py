"""A cluster whose tokens say which servers to trust."""

import asyncio
import json
import os
import socket
import subprocess
import time
import urllib.request

import pytest
from conftest import Server, program

import quorate
from quorate import aio

OTHER = f"q1_{'a' * 52}_secret-of-another-cluster"


def without_pin(token):
    return "q0_" + token.split("_", 2)[2]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("closed")


@pytest.fixture(scope="module")
def closed(folder):
    """A server with a cluster key, and an access token for it."""
    key = folder / "cluster.key"
    subprocess.run([program(), "keygen", "--cluster", key], check=True, capture_output=True)
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("QUEUE_CLUSTER_KEY_FILE", str(key))
        server = Server(folder)
        make = [program(), "token", "create", "tests", "--scope", "work", "-o", "plain", "--addr", server.address]
        token = subprocess.run(make, check=True, capture_output=True, text=True).stdout.strip()
    yield server.address, token
    server.kill()


@pytest.fixture(scope="module")
def authority(closed, folder):
    """The file with the certificate of the server's CA."""
    file = folder / "ca.pem"
    with urllib.request.urlopen(f"{closed[0]}/ca") as answer:
        file.write_bytes(answer.read())
    return file


def test_an_address_and_a_token_are_enough(closed):
    address, token = closed
    assert token.startswith("q1_")
    with quorate.Client(address, access_token=token) as client:
        job = client.add({"n": 1}, queue="closed", lease=0.6)
        (held,) = client.claim("closed")
        # The lease ends several times: the process that keeps it uses TLS as well.
        time.sleep(2)
        held.complete("done")
        assert job.result() == "done"

    async def add():
        async with aio.AsyncClient(address, access_token=token) as client:
            return (await client.add(1, queue="closed")).id

    assert asyncio.run(add())


@pytest.mark.parametrize("scheme", ["http:", "https:"])
def test_a_worker_keeps_its_leases_over_tls(closed, folder, scheme):
    # A worker starts the process that keeps its leases before its first call, which fetches the CA.
    address, token = closed
    queue = f"worker-{scheme[:-1]}"
    with quorate.Client(address, access_token=token) as client:
        job = client.add(1, queue=queue, lease=2, max_attempts=1)

        def outlast_the_lease(_):
            time.sleep(3)
            worker.stop()
            return "done"

        fresh = aio.AsyncClient(address.replace("http:", scheme), access_token=token)
        worker = quorate.Worker(outlast_the_lease, queue, client=fresh)
        worker.run()
        assert job.result(timeout=10) == "done"
    operator = os.environ | {"QUEUE_CLUSTER_KEY_FILE": str(folder / "cluster.key")}
    listed = subprocess.run([program(), "token", "list", "-o", "json", "--addr", address], env=operator, capture_output=True)
    assert [it.get("exposed", False) for it in json.loads(listed.stdout)["tokens"]] == [False]


def test_the_program_that_gossips_gets_the_clients_token_and_ca_file(closed, authority, tmp_path, monkeypatch):
    address, token = closed
    told, fake = tmp_path / "told", tmp_path / "queue"
    fake.write_text(f'#!/bin/sh\necho "$QUEUE_ACCESS_TOKEN $QUEUE_CA_FILE" > {told}.new && mv {told}.new {told}\n')
    fake.chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("QUEUE_ACCESS_TOKEN", OTHER)
    with quorate.Client(address, access_token=token, ca_file=authority) as client:
        client.add(1, queue="gossip")
        (held,) = client.claim("gossip")
        until = time.monotonic() + 20
        while not told.exists() and time.monotonic() < until:
            time.sleep(0.01)
        held.complete()
    assert told.read_text() == f"{token} {authority}\n"


def test_another_cluster_gets_no_token(closed):
    address, _ = closed
    with quorate.Client(address, access_token=OTHER, patience=1) as client, pytest.raises(quorate.Unreachable, match="cluster"):
        client.add(1)


def test_the_environment_has_the_token(closed, monkeypatch):
    address, token = closed
    monkeypatch.setenv("QUEUE_ADDR", address)
    monkeypatch.setenv("QUEUE_ACCESS_TOKEN", token)
    with quorate.Client() as client:
        client.add(1, queue="closed")


@pytest.mark.parametrize("has_pin", [False, True])
def test_a_file_names_the_authority(closed, authority, has_pin):
    address, token = closed
    # The token names a CA, too, which doesn't count then. It makes the client use TLS all the same.
    if not has_pin:
        address, token = address.replace("http:", "https:"), without_pin(token)
    with quorate.Client(address, ca_file=authority, access_token=token) as client:
        job = client.add(1, queue="authority", lease=2)
        (held,) = client.claim("authority")
        # The process that keeps the lease trusts the same CA.
        time.sleep(3)
        held.complete("done")
        assert job.result() == "done"


def test_the_system_has_authorities(closed, authority, monkeypatch):
    address = closed[0].replace("http:", "https:")
    with quorate.Client(address) as client, pytest.raises(quorate.Unreachable, match=r"Set ca_file \(QUEUE_CA_FILE\)"):
        client.add(1)
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    for ca_file in (None, "system"):
        with quorate.Client(address, ca_file=ca_file, access_token=without_pin(closed[1])) as client:
            client.add(1, queue="closed")


def test_a_certificate_for_another_name_is_refused(closed, authority, monkeypatch):
    look_up = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *given, **named: look_up("127.0.0.1", *given, **named))
    address = closed[0].replace("http://127.0.0.1", "https://queue.invalid")
    with quorate.Client(address, ca_file=authority) as client, pytest.raises(quorate.Unreachable, match="not valid for 'queue"):
        client.add(1)


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        (None, "can't be read: No such file"),
        ("queue", "has no certificate"),
        ("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----", "has an invalid certificate"),
    ],
)
def test_a_wrong_file_is_named(text, fault, tmp_path, monkeypatch):
    file = tmp_path / "ca.pem"
    if text is not None:
        file.write_text(text)
    monkeypatch.setenv("QUEUE_CA_FILE", str(file))
    with pytest.raises(ValueError, match=rf"^ca_file \(QUEUE_CA_FILE\): {file} {fault}"):
        quorate.Client()
