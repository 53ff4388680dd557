"""The servers of the tests. They are closed, and `QUEUE_ACCESS_TOKEN` has a `q1_` token for them."""

import os

import pytest
from servers import Server

import quorate


@pytest.fixture(scope="module", autouse=True)
def server(tmp_path_factory):
    """One server per file, so that a test doesn't depend on which other files its process has run."""
    with pytest.MonkeyPatch.context() as environment:
        for name in [it for it in os.environ if it.startswith("QUEUE_") and it != "QUEUE_BIN"]:
            environment.delenv(name)
        with Server(tmp_path_factory.mktemp("server")) as server:
            environment.setenv("QUEUE_ACCESS_TOKEN", server.token)
            yield server


@pytest.fixture
def own_server(tmp_path_factory, monkeypatch):
    """An empty server, which `QUEUE_ADDR` and `QUEUE_ACCESS_TOKEN` are for."""
    with Server(tmp_path_factory.mktemp("server"), "--gossip", "off") as server:
        monkeypatch.setenv("QUEUE_ADDR", server.address)
        monkeypatch.setenv("QUEUE_ACCESS_TOKEN", server.token)
        yield server


@pytest.fixture
def quorate_server(own_server):
    """Stands in for the open server of the package's plugin, which `test_pages.test_tests` runs."""
    return own_server.address


@pytest.fixture
def client(server):
    with quorate.Client(server.address) as client:
        yield client


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Show the end of the servers' logs with a failure."""
    report = yield
    for name, value in (item.funcargs or {}).items():
        if report.failed and isinstance(value, Server):
            report.sections.append((f"Log of {name}", value.log_file().read_text(errors="replace")[-4000:]))
    return report
