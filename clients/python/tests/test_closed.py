"""A cluster whose tokens say which servers to trust."""

import asyncio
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
def closed(tmp_path_factory):
    """A server with a cluster key, and an access token for it."""
    folder = tmp_path_factory.mktemp("closed")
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
def authority(closed, tmp_path_factory):
    """The file with the certificate of the server's CA."""
    file = tmp_path_factory.mktemp("authority") / "ca.pem"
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
