"""The servers that a client trusts, and what it says of the others."""

import asyncio
import codecs
import os
import re
import socket
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from servers import AUTHORITY, ScriptedHandler, ScriptedServer, Server, until
from test_queue import running, wait_for_heartbeats

import quorate

OTHER = f"q1_{'a' * 52}_secret-of-another-cluster"


def without_pin(token):
    return "q0_" + token.split("_", 2)[2]


@pytest.fixture
def closed(server):
    return server.address, server.token


@pytest.fixture
def authority(server):
    return server.authority


# Situation: clients hold jobs for longer than their leases. Claim: their heartbeat processes reach the server in every way to
# trust it.
def test_leases_are_kept_over_tls(closed, authority, client):
    address, token = closed
    https = address.replace("http:", "https:")
    ways = [
        {"addresses": address},
        {"addresses": https},
        # The token names a CA, too, which doesn't count then. It makes the client use TLS all the same.
        {"addresses": address, "ca_file": authority},
        {"addresses": https, "ca_file": authority, "access_token": without_pin(token)},
    ]
    holders = [quorate.AsyncClient(**way) for way in ways]
    # As a worker does it: before the first call, which fetches the CA.
    for holder in holders:
        holder._leases.get().start_worker(may_kill=False)
    holders = [quorate.Client._of(holder) for holder in holders]
    for holder in holders:
        wait_for_heartbeats(holder, client)
    jobs = client.add_all(range(len(ways)), queue="closed-leases", lease=3, max_attempts=1)
    held = [holder.claim("closed-leases")[0] for holder in holders]
    # The leases end twice.
    with pytest.raises(TimeoutError):
        jobs[0].wait(6.2)
    for job, holder in zip(held, holders, strict=True):
        job.complete("done")
        holder.close()
    assert [job.result(20) for job in jobs] == ["done"] * len(ways)


def test_an_open_cluster_requires_no_token(tmp_path, monkeypatch):
    with Server(tmp_path, is_closed=False) as server:
        with monkeypatch.context() as at_once:
            at_once.setattr(quorate._io.BlockingIO, "sleep", lambda *_: pytest.fail("the call is tried again"))
            message = r"^can't connect to https://\S+: the server doesn't use TLS, which a q1_ token requires\. Does the"
            with pytest.raises(quorate.Unreachable, match=message):
                quorate.Client(server.address, patience=30).add(1)
            with pytest.raises(quorate.Unreachable, match="doesn't use TLS"):
                quorate.Client(server.address.replace("http:", "https:"), access_token="", patience=30).add(1)
        monkeypatch.delenv("QUEUE_ACCESS_TOKEN")
        client = quorate.Client(server.address)

        def work(job):
            job.progress("kept")
            return until(lambda: client.get(job.id).progress)

        for token in (None, server.token):
            with running(quorate.Worker(work, client=quorate.AsyncClient(server.address, access_token=token))):
                assert client.add().result(20) == "kept"
        # The page's call for an open cluster.
        line = re.findall("^curl .*$", (Path(__file__).parents[3] / "docs/python-tasks.md").read_text(), re.MULTILINE)[0]
        subprocess.run(["bash", "-c", line.replace("8770", str(server.port))], capture_output=True, check=True)
        assert client.count(type="send") == 1


def test_a_closed_cluster_requires_a_token(closed):
    with pytest.raises(quorate.NotPermitted, match="This cluster is closed"):
        quorate.Client(closed[0], access_token="").add(1)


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
        until(told.exists)
        held.complete()
    assert told.read_text() == f"{token} {authority}\n"


def test_another_cluster_gets_no_token(closed):
    with ScriptedServer(ScriptedHandler) as other:
        for address in (closed[0], other.address):
            with pytest.raises(quorate.Unreachable, match=r"isn't a server of the cluster .* `queue token repin`"):
                quorate.Client(address, access_token=OTHER).add(1)
        assert other.authorizations == [None]


def test_a_name_that_the_server_refuses_is_named(closed, monkeypatch):
    look_up = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *given, **named: look_up("127.0.0.1", *given, **named))
    with pytest.raises(quorate.Unreachable, match="--host-names"):
        quorate.Client(closed[0].replace("127.0.0.1", "queue.invalid")).add(1)


def certificate(fault):
    """Return a certificate for 127.0.0.1 and the name of `AUTHORITY`, with one fault."""
    names, now, day = (AUTHORITY.name, "127.0.0.1"), datetime.now(UTC), timedelta(days=1)
    if fault == "no intermediate":
        made = AUTHORITY.ca.create_child_ca().issue_cert(*names)
        return trustme.LeafCert(made.private_key_pem.bytes(), made.cert_chain_pems[0].bytes(), [])
    return {
        "expired": lambda: AUTHORITY.ca.issue_cert(*names, not_before=now - 2 * day, not_after=now - day),
        "future": lambda: AUTHORITY.ca.issue_cert(*names, not_before=now + day),
        "other name": lambda: AUTHORITY.ca.issue_cert("queue.invalid"),
        "other CA": lambda: trustme.CA().issue_cert(*names),
        "self-signed": lambda: trustme.LeafCert((ca := trustme.CA()).private_key_pem.bytes(), ca.cert_pem.bytes(), []),
    }[fault]()


@pytest.mark.parametrize(
    ("fault", "has_ca_file", "told"),
    [
        ("expired", True, r"has expired, or this machine's clock is wrong: it says 2\d\d\d-"),
        ("future", True, "isn't valid yet, or this machine's clock is wrong"),
        # A cluster's certificates are valid from 1975 to 4096.
        ("future", False, r": this machine's clock is wrong: it says 2\d\d\d-"),
        ("other name", True, r"not valid for '127\.0\.0\.1'\. Use a name that the certificate has"),
        ("other CA", True, r"isn't from a trusted CA.* the client trusts the CAs in /.*\.pem\. .* or unset it"),
        ("other CA", False, "isn't from the CA that the access token names. If a proxy terminates TLS"),
        ("no intermediate", True, "without its intermediate CAs"),
        ("self-signed", True, "is self-signed"),
    ],
)
def test_each_fault_of_a_certificate_is_named(fault, has_ca_file, told, tmp_path):
    with ScriptedServer(ScriptedHandler, certificate(fault)) as server:
        given = {"access_token": AUTHORITY.token, "ca_file": AUTHORITY.file(tmp_path) if has_ca_file else None}
        with pytest.raises(quorate.Unreachable, match=told):
            quorate.Client(server.address, **given).add(1)
        with pytest.raises(quorate.Unreachable, match=told):
            asyncio.run(quorate.AsyncClient(server.address, **given).add(1))
        assert not any(server.authorizations)


def test_the_system_has_authorities(closed, authority, monkeypatch):
    address = closed[0].replace("http:", "https:")
    monkeypatch.delenv("QUEUE_ACCESS_TOKEN")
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


def test_a_ca_file_may_have_byte_order_marks(closed, authority, tmp_path):
    # As Windows writes files, and as they are after one was appended to another.
    parts = [Path(it).read_bytes().replace(b"\n", b"\r\n") for it in (AUTHORITY.file(tmp_path), authority)]
    for marked in (parts[1:], parts):
        (file := tmp_path / "marked.pem").write_bytes(b"".join(codecs.BOM_UTF8 + it for it in marked))
        with quorate.Client(closed[0], ca_file=file) as client:
            assert client.get("none") is None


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
