"""Stock SDKs for SQS against a closed server, with the programs of `docs/sqs.md`."""

import os
import re
import subprocess
import sys
import time
from pathlib import Path

import boto3
import pytest
from botocore.exceptions import ClientError
from servers import Authority, Server, program, until

from pytest_quorate import free_ports

PAGE = (Path(__file__).parents[3] / "docs/sqs.md").read_text()


@pytest.fixture(autouse=True)
def settings(own_server, tmp_path, monkeypatch):
    """The variables of the page, and its files. No SDK may look for Amazon, or for other keys."""
    for name in [it for it in os.environ if it.startswith("AWS_") or it.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    printed = subprocess.run([program(), "token", "aws", "-o", "plain"], capture_output=True, text=True, check=True, timeout=60)
    endpoint = own_server.address.replace("http:", "https:")
    closed = f"http://127.0.0.1:{free_ports()[0]}"
    variables = dict(line.split("=") for line in printed.stdout.split()) | {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ENDPOINT_URL_SQS": endpoint,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_CA_BUNDLE": str(own_server.authority),
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        # An SDK that ignores the endpoint ends at a closed port of this machine.
        "https_proxy": closed,
        "http_proxy": closed,
        "no_proxy": "127.0.0.1",
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    for name, source in re.findall(r"```python\n# (\S+)\n(.*?)```", PAGE, re.DOTALL):
        (tmp_path / name).write_text(source)
    monkeypatch.chdir(tmp_path)


def run(*command):
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def test_boto3(own_server):
    assert run(sys.executable, "shop.py") == "hello\n"
    assert own_server.operate("list", "--queue", "orders", "--state", "completed")


def test_the_aws_cli():
    assert '"Body": "hello"' in run("bash", "-ec", PAGE.split("<!-- aws cli -->\n```sh\n")[1].split("```")[0])


@pytest.mark.skipif("SQS_SDKS" not in os.environ, reason="the nightly run builds these SDKs")
@pytest.mark.parametrize("language", ["java", "go"])
def test_compiled_sdks(own_server, language):
    built = Path(os.environ["SQS_SDKS"])
    Path("lib").symlink_to(built / "lib")
    Path("Shop.java").write_text(PAGE.split("```java\n")[1].split("```")[0])
    # As during a key rotation, the cluster's certificate is the second one.
    Path("queue-ca.pem").write_text(Authority().file(Path()).read_text() + own_server.authority.read_text())
    java = PAGE.split("<!-- java -->\n```sh\n")[1].split("```")[0]
    assert run("bash", "-ec", java if language == "java" else built / "shop") == "hello\n"
    assert own_server.operate("list", "--queue", "orders", "--state", "completed")


def test_boto3_raises_its_own_errors(own_server):
    sqs = boto3.Session().client("sqs")
    with pytest.raises(sqs.exceptions.QueueDoesNotExist):
        sqs.get_queue_url(QueueName="none")
    with pytest.raises(ClientError, match="SignatureDoesNotMatch"):
        boto3.Session(os.environ["AWS_ACCESS_KEY_ID"], "wrong").client("sqs").list_queues()
    with pytest.raises(sqs.exceptions.InvalidAttributeValue, match="KmsMasterKeyId isn't supported"):
        sqs.create_queue(QueueName="secret", Attributes={"KmsMasterKeyId": "alias/key"})
    with pytest.raises(sqs.exceptions.QueueDoesNotExist):
        sqs.get_queue_url(QueueName="secret")
    own_server.revoke("tests")
    with pytest.raises(ClientError, match="InvalidClientTokenId"):
        sqs.list_queues()


@pytest.mark.parametrize("is_batch", [False, True])
def test_boto3_slows_down_for_a_full_queue(own_server, is_batch):
    producer, consumer = (boto3.Session().client("sqs") for _ in range(2))
    url = producer.create_queue(QueueName="mail")["QueueUrl"]
    own_server.operate("set-queue", "mail", "--max-jobs", "1")
    received, refusals = [], []

    def consume():
        [message] = consumer.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]
        consumer.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
        received.append(message["Body"])

    def on_response(response, **_):
        http, parsed = response
        if http.status_code == 503:
            refusals.append((parsed["Error"]["Code"], http.headers["x-amz-retry-after"]))
            if len(refusals) == 2:
                consume()

    producer.meta.events.register_first("needs-retry.sqs", on_response)
    began = time.monotonic()
    if is_batch:
        entries = [{"Id": body, "MessageBody": body} for body in "ab"]
        assert len(producer.send_message_batch(QueueUrl=url, Entries=entries)["Successful"]) == 2
    else:
        for body in "ab":
            producer.send_message(QueueUrl=url, MessageBody=body)

    assert refusals == [("RequestThrottled", "1000"), ("RequestThrottled", "5000")]
    # The former default ignores the header, and has more attempts instead.
    assert time.monotonic() - began >= 6 or producer.meta.config.retries["mode"] == "legacy"
    consume()
    assert received == ["a", "b"]


# smoothmq#32
def test_a_celery_worker_gets_tasks_over_https(own_server, tmp_path):
    run_a_celery_task(own_server, tmp_path)


def test_a_celery_worker_gets_tasks_over_http(tmp_path, monkeypatch):
    with Server(tmp_path, "--gossip", "off", is_closed=False) as server:
        server.revoke("tests")
        monkeypatch.delenv("AWS_CA_BUNDLE")
        for name in ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_SQS"):
            monkeypatch.setenv(name, server.address)
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            monkeypatch.setenv(name, "any")
        run_a_celery_task(server, tmp_path)


def run_a_celery_task(server, tmp_path):
    with (tmp_path / "worker.log").open("w") as log:
        command = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--concurrency", "1"]
        worker = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        run(sys.executable, "-c", "import tasks; tasks.greet.delay('Ann')")
        until(lambda: "hello, Ann" in (tmp_path / "worker.log").read_text(), 90)
        until(lambda: server.operate("list", "--queue", "celery", "--state", "completed"))
    finally:
        print((tmp_path / "worker.log").read_text())
        worker.terminate()
        worker.wait(60)
