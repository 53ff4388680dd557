"""What the tests talk to: real servers, scripted servers with TLS, and nginx."""

import base64
import hashlib
import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import trustme

from pytest_quorate import free_ports

sys.path.append(str(Path(__file__).resolve().parents[2]))  # For `testing`.

from testing.cluster import LocalCluster
from testing.network import listens
from testing.waiting import until


def program():
    """Return the program `queue`: `QUEUE_BIN`, else what `cargo test` has built."""
    here = Path(__file__).parents[3]
    return os.environ.get("QUEUE_BIN") or here / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/queue"


def wait_until_stopping():
    """Wait until a worker in another process logs that it has handled its first signal. The test needs the fixture `capfd`."""
    # `readouterr` reads this file and then empties it, so it loses a line that comes in between.
    until(lambda: b"claiming no more jobs" in os.pread(2, os.fstat(2).st_size, 0))


def three_servers(folder, *options, is_closed):
    """Return a cluster of three voters, which starts with its `with` block."""
    ports = [free_ports() for _ in range(3)]
    return LocalCluster(program(), folder, *options, ports=ports, is_closed=is_closed)


class Server(LocalCluster):
    """One voter, which can be killed and started again. It is closed unless a test asks for an open one.

    At the end of its `with` block, none of its tokens may have come unencrypted.
    """

    start_timeout = 20

    def __init__(self, folder, *options, is_closed=True):
        super().__init__(program(), folder, *options, ports=[free_ports()], is_closed=is_closed)

    def prepare(self):
        #: An access token for all that programs do.
        self.token = self.new_token("tests", "work,manage")

    def __exit__(self, kind, *_):
        try:
            assert kind or self.exposed() == []
        finally:
            self.close()

    def new_token(self, name, scope="work"):
        token = super().new_token(name, scope)
        assert token.startswith("q1_" if self.key else "q0_")
        return token

    def revoke(self, *names):
        # A revoked token leaves the list, with its mark.
        assert not set(names) & set(self.exposed())
        for name in names:
            self.operate("token", "revoke", name)

    def exposed(self):
        """Return the names of the tokens that came unencrypted."""
        return [it["name"] for it in json.loads(self.operate("token", "list", "-o", "json"))["tokens"] if it.get("exposed")]


class Authority:
    """A CA of the tests, and a token that names it by its pin."""

    def __init__(self):
        self.ca = trustme.CA()
        self.pem = self.ca.cert_pem.bytes()
        digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(self.pem.decode())).digest()
        self.pin = base64.b32encode(digest).decode().rstrip("=").lower()
        self.name = f"{self.pin}.quorate.internal"
        self.token = f"q1_{self.pin}_{os.urandom(24).hex()}"

    def file(self, folder):
        file = folder / f"{self.pin}.pem"
        file.write_bytes(self.pem)
        return file


AUTHORITY = Authority()


class ScriptedServer(ThreadingHTTPServer):
    """A server that speaks only TLS, by default as one of the cluster that `AUTHORITY.token` belongs to."""

    def __init__(self, handler, certificate=None, address=("127.0.0.1", 0)):
        super().__init__(address, handler)
        self.address = f"http://127.0.0.1:{self.server_port}"
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        (certificate or AUTHORITY.ca.issue_cert(AUTHORITY.name, "127.0.0.1")).configure_cert(self.tls)
        #: The header `Authorization` of each request, and whether anything came in clear.
        self.authorizations, self.was_called_in_clear = [], False

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
        assert not self.was_called_in_clear

    def finish_request(self, request, client_address):
        # A client that ends, or distrusts the server, doesn't wait for a response.
        with suppress(OSError):
            request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.was_called_in_clear |= request.recv(1, socket.MSG_PEEK) not in (b"\x16", b"")
            with self.tls.wrap_socket(request, server_side=True) as encrypted:
                super().finish_request(encrypted, client_address)


class ScriptedHandler(BaseHTTPRequestHandler):
    """Serves `GET /ca`, and leaves other requests to `answer`."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.authorizations.append(self.headers["Authorization"])
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        return self.say(200, AUTHORITY.pem.decode()) if self.path == "/ca" else self.answer(body)

    do_POST = do_GET  # noqa: N815

    def answer(self, _):
        self.say(200, {})

    def say(self, status, body, headers=""):
        body = (body if isinstance(body, str) else json.dumps(body)).encode()
        self.wfile.write(f"HTTP/1.1 {status} \r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body)

    def log_message(self, *words):
        pass


@contextmanager
def nginx(folder, server):
    """Run nginx before a server. It ends HTTPS with a certificate of `AUTHORITY`, and closes each connection after a response.

    Yields its address. The server is below `/queue`, and below `/kept`, where nginx fails to remove the prefix.
    """
    found = shutil.which("nginx", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if found is None:
        pytest.skip("nginx is not installed (Debian: apt-get install nginx-light)")
    port, _ = free_ports()
    AUTHORITY.ca.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(folder / "nginx.pem")
    temporary = "".join(f"{kind}_temp_path {folder}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    behind = f"https://127.0.0.1:{server.port}"
    (folder / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid {folder}/pid; error_log {folder}/nginx.log; events {{}}
        http {{ access_log off; {temporary} keepalive_timeout 0;
            server {{
                listen 127.0.0.1:{port} ssl; ssl_certificate {folder}/nginx.pem; ssl_certificate_key {folder}/nginx.pem;
                proxy_ssl_verify on; proxy_ssl_name localhost; proxy_ssl_trusted_certificate {server.authority};
                proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr;
                location = /ca {{ proxy_pass {behind}; }}
                location /queue/ {{ proxy_pass {behind}/; }}
                location /kept/ {{ proxy_pass {behind}; }}
                location / {{ return 404; }}
            }}
        }}""")
    process = subprocess.Popen([found, "-p", folder, "-c", folder / "nginx.conf"], stdin=subprocess.DEVNULL)
    try:
        until(lambda: process.poll() is not None or listens(port))
        assert process.poll() is None, (folder / "nginx.log").read_text()
        yield f"https://127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait()
