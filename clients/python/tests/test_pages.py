"""The Python programs of the manual and of `examples/shop`, run as they stand."""

import json
import re
import shlex
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from pathlib import Path
from urllib.error import URLError
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest
from servers import program as queue_program
from servers import until

import quorate
from pytest_quorate import free_ports

REPOSITORY = Path(__file__).parents[3]

SETTINGS = """
SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS = "secret", "shop.settings", ["127.0.0.1"]
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "OPTIONS": {"timeout": 20}}}


def __getattr__(name):
    from django.urls import path
    from shop.tasks import app
    from shop.views import sign_up

    if name == "urlpatterns":
        return [path("users", sign_up)]
    raise AttributeError(name)
"""


@pytest.fixture
def program(tmp_path, monkeypatch):
    """Write the files of a page or a section into a folder, in which the test goes on."""

    def write(page, section=None):
        text = (REPOSITORY / "docs" / page).read_text()
        if section is not None:
            text = text.split(f"\n## {section}\n")[1].split("\n## ")[0]
        for name, source in re.findall(r"```python\n# (\S+)\n(.*?)```", text, re.DOTALL):
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(source)

    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(str(tmp_path))
    yield write
    for name in (
        "album",
        "albums",
        "errors",
        "federation",
        "hooks",
        "nightly",
        "orders",
        "packed",
        "shop",
        "traces",
        "uploads",
    ):
        sys.modules.pop(name, None)


@pytest.fixture
def command(program, quorate_server):  # noqa: ARG001
    """Run commands of the page beside the test."""
    started = []

    def start(*words):
        started.append(subprocess.Popen([sys.executable, "-m", *words]))

    yield start
    for process in started:
        process.terminate()
    for process in started:
        process.wait(30)


@pytest.fixture
def address():
    """Return a free address for a web server."""
    return f"127.0.0.1:{free_ports()[0]}"


def ask(url, **form):
    """Return what a web server says, once it is there."""
    until = time.monotonic() + 30
    while True:
        try:
            with urlopen(f"http://{url}", urlencode(form).encode() if form else None, timeout=10) as answer:
                return json.load(answer)
        except URLError as error:
            if not isinstance(error.reason, ConnectionRefusedError) or time.monotonic() > until:
                raise
            time.sleep(0.05)


def test_tasks(program, command, own_server):
    program("python-tasks.md")
    command("quorate", "worker", "tasks:app")
    said = subprocess.run([sys.executable, "use.py"], capture_output=True, text=True, check=True).stdout
    assert said == "hello -> a@example.org\n"
    # Another language adds a job.
    [_, line] = re.findall(r"^curl (?:.*\\\n)*.*$", (REPOSITORY / "docs/python-tasks.md").read_text(), re.MULTILINE)
    line = line.replace("localhost:8770", f"localhost:{own_server.port}").replace("cluster.pem", str(own_server.authority))
    added = json.loads(subprocess.run(["bash", "-c", line], capture_output=True, check=True).stdout)
    assert quorate.Client().wait(added["work_id"], 20).result == "hello -> a@example.org"


def test_results_as_arguments(program, quorate_worker):
    program("python-tasks.md", "Results as arguments")
    import album

    quorate_worker(album.app.worker())
    assert album.add_album("a.png") == "holidays: 64-a.png, 128-a.png"


def test_many_uploads_make_one_notification(program, quorate_worker):
    program("python-tasks.md", "Avoid duplicate jobs, and debounce")
    import uploads

    client = uploads.app.client
    quorate_worker(uploads.app.worker())

    def waiting():
        return {job["work_id"]: job["run_at_ms"] for job in client.call("GET", "/work/list?state=scheduled")["items"]}

    uploads.on_upload(7, ["ann", "bob"])
    first = waiting()
    for _ in range(20):
        uploads.on_upload(7, ["ann", "bob"])
    last = waiting()
    assert first.keys() == last.keys()
    assert all(last[it] > first[it] for it in first)
    # The five minutes are over.
    client.change_all({"delay": 0})
    assert {client.wait(it, 20).result for it in last} == {"ann: album 7 has new photos", "bob: album 7 has new photos"}
    uploads.on_upload(7, ["ann"])
    assert len(waiting()) == 1


class Inbox(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.posts.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(self.server.status)
        self.end_headers()


@pytest.fixture
def host(monkeypatch):
    """Start a remote host that responds to all posts with a status."""
    monkeypatch.setenv("no_proxy", "*")

    def start(status):
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", free_ports()[0]), Inbox))
        server.status, server.posts, server.name = status, [], f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        stack.callback(server.shutdown)
        return server

    with ExitStack() as stack:
        yield start


def test_a_host_in_trouble_holds_up_only_its_own_deliveries(program, own_server, host, quorate_worker):
    program("python-tasks.md", "Rate limit for each customer or host, and snooze")
    import federation

    [limits] = re.findall(r"^queue (set-queue .*)$", (REPOSITORY / "docs/python-tasks.md").read_text(), re.MULTILINE)
    own_server.operate(*limits.split())
    client, hosts = federation.app.client, [host(status) for status in (202, 410, 429, 503)]
    well, gone, busy, down = hosts
    for number in range(5):
        federation.publish(f"post {number}", [f"http://{it.name}/inbox" for it in hosts])
    quorate_worker(federation.app.worker())
    until(lambda: (client.count(state="completed"), client.count(state="failed")) == (5, 5))
    assert [len(it.posts) for it in (well, gone, busy, down)] == [5, 5, 1, 1]
    jobs = client.call("GET", "/work/list?state=pending,scheduled")["items"]
    for it, attempts in ((busy, 0), (down, 1)):
        own = [job for job in jobs if job["share"] == it.name]
        assert (len(own), sum(job["attempt"] for job in own)) == (5, attempts)
        assert any(f"share {it.name} is paused" in why for job in own for why in client.why(job["work_id"]))
    down.status = 202
    own_server.operate("resume", "deliveries", "--share", down.name)
    until(lambda: client.count(state="completed") == 10)
    assert len(busy.posts) == 1
    own_server.operate("pause", "deliveries")
    federation.publish("post", ["https://[::1]:8443/inbox", "https://Bücher.example/inbox"])
    jobs = client.call("GET", "/work/list?state=pending")["items"]
    assert {job["share"] for job in jobs} >= {"[::1]:8443", "bücher.example"}


def test_hooks(program, quorate_worker, capsys):
    program("python-tasks.md", "Inside a task")
    import hooks

    quorate_worker(hooks.app.worker())
    begun = time.monotonic()
    assert hooks.work.add().wait(20).tags == {"user": "bob"}
    # The hook measured a part of this time.
    assert float(re.match(r"work took (\d+\.\d+)", capsys.readouterr().out)[1]) <= time.monotonic() - begun


def test_schedules(program, quorate_server):  # noqa: ARG001
    program("python-tasks.md", "Schedules")
    import nightly

    nightly.add_weekly()
    client = quorate.Client()
    assert client.get(client.run_schedule("weekly").id).payload == {"kind": "visits"}


def test_the_training_loop_survives_more_deaths_than_it_has_attempts(program, quorate_server):
    program("resume.md")
    client, epochs = quorate.Client(quorate_server), 16
    job = client.add({"epochs": epochs}, type="train", max_attempts=2, lease=60)
    for is_last in (False, False, True):
        saved = client.saved(job.id).number
        with subprocess.Popen([sys.executable, "-m", "quorate", "worker", "trainer:app"], stdout=subprocess.PIPE) as worker:
            try:
                until(lambda: client.get(job.id).has_ended or (not is_last and client.saved(job.id).number > saved))  # noqa: B023
            finally:
                worker.kill()
            assert int(worker.stdout.readline().split()[1]) >= saved
    assert (job.result(0), job.wait(0).attempt) == (3 - 3 / 2**epochs, 1)


def test_packed_items_are_all_processed(program, command):
    program("scaling.md")
    command("quorate", "worker", "packed:app")
    ended = subprocess.run([sys.executable, "packed.py"], capture_output=True, text=True, check=True, timeout=90)
    assert ended.stdout == "2500\n"


def test_a_packed_job_resumes_at_its_checkpoint(program, quorate_worker, monkeypatch):
    program("scaling.md")
    import packed

    urls, indexed = [str(number) for number in range(250)], []

    def fail_once(_, url, **__):
        indexed.append(url)
        if len(indexed) == 150:
            raise ConnectionError

    monkeypatch.setattr(packed, "print", fail_once, raising=False)
    quorate_worker(packed.app.worker())
    assert packed.index.add(urls).result(20) == 250
    assert indexed == urls[:150] + urls[100:]


def test_the_logged_task(program, quorate_server):
    program("logs.md")
    client = quorate.Client(quorate_server)
    job = client.add({"epochs": 2}, type="train")
    with subprocess.Popen([sys.executable, "-m", "quorate", "worker", "logged:app"], stdout=subprocess.DEVNULL) as worker:
        try:
            job.result(30)
        finally:
            worker.terminate()
    assert client.logs(job.id) == "epoch 0\nepoch 1\ndone\n"


def test_the_order_waits_for_its_approval(program, own_server, quorate_worker, capsys):
    program("workflows.md")
    import orders

    with orders.app.inline():
        assert orders.order.add("harp").result() == "not approved"
    assert capsys.readouterr().out == "reserving harp\nrestocking one harp\n"
    quorate_worker(orders.app.worker())
    job = orders.order.options(id="order-17").add("piano")
    until(lambda: orders.app.client.get(job.id).state == "scheduled")
    why, send = re.findall(r"^queue (\w+ order-17.*)$", (REPOSITORY / "docs/workflows.md").read_text(), re.MULTILINE)
    assert "approval" in own_server.operate(*shlex.split(why))
    own_server.operate(*shlex.split(send))
    assert job.result(20) == "approved by ann"
    assert capsys.readouterr().out == "reserving piano\nshipping one piano\n"


def test_the_saga_refunds_once(program, capsys):
    program("workflows.md")
    import saga

    with saga.app.inline(), pytest.raises(quorate.StepFailed):
        saga.purchase.add("harp")
    assert capsys.readouterr().out == "charging for harp\nrefunding: the carrier is down\n"


def test_a_cancel_during_the_charge_is_refunded_and_a_late_one_is_rejected(
    program, own_server, quorate_worker, monkeypatch, capsys
):
    program("workflows.md")
    import saga

    def charge(item):
        if item == "early":
            own_server.operate("send", item, "cancel")
        print("charged")

    def ship(item):
        with pytest.raises(quorate.WrongState):
            saga.app.client.send(item, "cancel")
        print("shipped")

    monkeypatch.setattr(saga, "charge", charge)
    monkeypatch.setattr(saga, "ship", ship)
    quorate_worker(saga.app.worker())
    for item in ("early", "late"):
        saga.purchase.options(id=item).add(item).result(20)
    assert capsys.readouterr().out == "charged\nrefunding: cancelled\ncharged\nshipped\n"


def test_the_subscription_has_a_key_for_each_month(program, monkeypatch):
    program("workflows.md")
    import subscriptions

    def charge(_, key):
        keys.append(key)
        if len(keys) == 3:
            subscriptions.app.client.send("sub", "cancel")

    keys = []
    monkeypatch.setattr(subscriptions, "charge", charge)
    with subscriptions.app.inline():
        assert subscriptions.subscription.options(id="sub").add("ann").result() == "cancelled in month 3"
    assert keys == [f"sub/{it}/charge" for it in range(3)]


def test_the_album_has_child_jobs_and_a_batch_is_reported_once(program, quorate_worker):
    program("child-jobs.md")
    import albums
    import nightly

    with albums.app.inline():
        assert albums.publish.add(6).result() == [f"small-6-{it}.png" for it in range(3)]
    client = quorate.Client()
    quorate_worker(albums.app.worker())
    assert albums.publish.add(7).result(20) == [f"small-7-{it}.png" for it in range(3)]
    for _ in range(2):
        nightly.resize_all("monday", ["a.png", "b.png"])
    assert client.wait("report-monday", 20).result == "2 of 2 resized"
    assert [client.count(type=it) for it in ("resize", "report")] == [5, 1]


def test_the_commands_for_batches(program, own_server, tmp_path):  # noqa: ARG001
    lines = re.findall(r"^queue (.*album-7.*)$", (REPOSITORY / "docs/child-jobs.md").read_text(), re.MULTILINE)
    add, callback, children, retry, cancel = (it.split() for it in lines)
    (tmp_path / "images.csv").write_text("image\na.png\n")
    with quorate.Client() as client, subprocess.Popen([queue_program(), *add]) as adder:
        client.claim("images", wait=20)[0].fail("no such image", retry=False)
        assert adder.wait(20) == 7
        own_server.operate(*callback)
        assert own_server.operate(*children).split()[::2] == ["0", "failed"]
        own_server.operate(*retry)
        until(lambda: client.batch("album-7").counts().unfinished)
        own_server.operate(*cancel)
        until(lambda: client.batch("album-7").counts().cancelled)


def test_the_trip_books_both_parts(program):
    program("python-tasks.md", "Workflows and checkpoints")
    import trips

    with trips.app.inline(messages=[("confirm", "2030-01-02")]):
        assert trips.trip.add("Oslo").result() == "flight to Oslo and hotel in Oslo in 2030"


def test_fastapi(program, command, address):
    program("python-web.md", "FastAPI")
    command("uvicorn", "shop:web", "--port", address.split(":")[1])
    command("quorate", "worker", "shop:app", "--processes", "2", "--concurrency", "4")
    job = ask(f"{address}/users?email=a", method="post")["job"]
    assert quorate.Client().wait(job, 20).result == "welcome, a"
    assert ask(f"{address}/jobs/{job}") == {"state": "completed"}


def test_flask(program, command, address):
    program("python-web.md", "Flask")
    command("flask", "--app", "shop:web", "run", "--port", address.split(":")[1])
    command("quorate", "worker", "shop:app", "--processes", "2", "--concurrency", "4")
    job = ask(f"{address}/users", email="a")["job"]
    assert quorate.Client().wait(job, 20).result == "shop@example.org welcomes a"


def test_django(program, command, address, tmp_path, monkeypatch):
    program("python-web.md", "Django")
    (tmp_path / "shop/settings.py").write_text(SETTINGS)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.settings")
    subprocess.run([sys.executable, "-m", "django", "migrate", "--verbosity", "0"], check=True)
    command("django", "runserver", address, "--noreload", "--nothreading")
    command("quorate", "worker", "shop.worker:app", "--processes", "2", "--concurrency", "4")
    assert ask(f"{address}/users", name="ann") == {"user": 1}
    [job] = quorate.Client().call("GET", "/work/list")["items"]
    assert quorate.Client().wait(job["work_id"], 20).result == "welcome, ann"


def test_sentry(program, quorate_worker):
    import sentry_sdk
    from sentry_sdk.transport import Transport

    class RecordingTransport(Transport):
        def capture_envelope(self, envelope):
            events.append(envelope.get_event())

    program("python-web.md", "Sentry")
    events = []
    sentry_sdk.init("http://key@localhost/1", transport=RecordingTransport, auto_session_tracking=False)
    import errors

    quorate_worker(errors.app.worker())
    job = errors.divide.add(1, 0)
    assert job.wait(20).state == "failed"
    assert errors.divide.add(1, 2).result(20) == 0.5
    sentry_sdk.init()
    [event] = events
    assert event["exception"]["values"][-1]["type"] == "ZeroDivisionError"
    assert (event["transaction"], event["tags"]["job"]) == ("divide", job.id)


def test_opentelemetry(program, quorate_worker):
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SimpleSpanProcessor
    from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    program("python-web.md", "OpenTelemetry")
    import traces

    quorate_worker(traces.app.worker())
    with traces.tracer.start_as_current_span("request"):
        job = traces.welcome.add("a")
    assert job.wait(20).tags["traceparent"].startswith("00-")
    spans = {span.name: span for span in exporter.get_finished_spans()}
    for parent, child in pairwise(["request", "send default", "process default", "welcome"]):
        assert spans[child].parent.span_id == spans[parent].context.span_id


def test_tests(program):
    program("python-web.md", "FastAPI")
    program("python-web.md", "Tests")
    ended = subprocess.run([sys.executable, "-m", "pytest", "-q"], capture_output=True, text=True, check=False)
    assert "2 passed" in ended.stdout, ended.stdout


def test_the_shop_of_the_examples(command, monkeypatch):
    monkeypatch.chdir(REPOSITORY / "examples/shop")
    command("shop")
    said = subprocess.run([sys.executable, "use.py"], capture_output=True, text=True, check=True).stdout.splitlines()
    assert said[0] == "17: 99.5 EUR"
    assert said[1].startswith("later -> a@example.org ")
    assert said[2:] == [
        "[['a.png', 64], ['a.png', 128]]",
        "{'title': 'holidays', 'images': 3}",
        "{'title': 'one', 'images': 1}",
    ]
    assert quorate.Client().schedule("report").cron == "30 3 * * *"


def test_the_program_on_the_first_page_prints_its_result(program, command):
    program("../README.md", "Use it")
    command("quorate", "worker", "tasks:app")
    ended = subprocess.run([sys.executable, "tasks.py"], capture_output=True, text=True, check=True, timeout=60)
    assert ended.stdout == "hello, world\n"
