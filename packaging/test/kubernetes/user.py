"""What a user has: the manual's commands, a namespace, and programs that use the queue."""

import json
import re
import textwrap
import time

import nodes
from control_plane import api
from kubelet import Pod
from system import CHECKOUT, HOME, Json, attempt, sh, wait_for

PAGE = (CHECKOUT / "docs/kubernetes.md").read_text()
BLOCKS = [textwrap.dedent(it) for it in re.findall(r"^ *```\w+\n(.*?)^ *```$", PAGE, re.MULTILINE | re.DOTALL)]
#: Adds jobs through the Service, with the default timeout and a new connection each time.
PRODUCER = """
trap 'is_stopping=1' TERM
until [ "$is_stopping" ]; do
  id=job-$((++n))
  queue add --queue mail --id $id --payload $n >/dev/null && echo "acknowledged $id" || echo "failed $id"
  sleep 0.1
done
"""


def block(words: str) -> str:
    """Return the only block of the page with these words. `tests/manual/kubernetes.rs` looks for the calls."""
    (found,) = (it for it in BLOCKS if words in it)
    return found


def say(text: str) -> None:
    """Print a step or a measurement."""
    print(time.strftime("%T"), text)


class Namespace:
    """A new namespace at the `restricted` level, which becomes the default of `kubectl` and `helm`."""

    def __init__(self, name: str) -> None:
        self.name, self.folder = name, HOME / "users" / name
        self.folder.mkdir(parents=True)
        (self.folder / "packaging").symlink_to(CHECKOUT / "packaging")
        api("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
        sh(f"kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted")
        sh(f"kubectl config set-context --current --namespace {name}")

    def run(self, script: str) -> str:
        """Run commands in the user's folder, with the shell functions of the page."""
        return sh(block("token() {") + block("set_keys() {") + script, folder=self.folder)

    def fails(self, script: str) -> str:
        """Run commands that must fail, and return their errors."""
        done = attempt(script, folder=self.folder)
        assert done.returncode != 0, f"{script} succeeded"
        return done.stderr

    def get(self, what: str) -> Json:
        """Return an object."""
        return dict(json.loads(sh(f"kubectl --namespace {self.name} get {what} --output json")))

    def pods(self, prefix: str) -> list[Pod]:
        """Return the pods whose names begin with a prefix, including deleted ones, oldest first."""
        return [it for it in list(nodes.pods.values()) if it.namespace == self.name and it.name.startswith(prefix)]

    def pod(self, prefix: str) -> Pod:
        """Wait for a pod that has started, and isn't being deleted."""
        return wait_for(prefix, lambda: [it for it in self.pods(prefix) if it.started_at and not it.is_deleted])[-1]

    def queue(self, command: str, server: str = "quorate-0") -> str:
        """Return the command that calls a server from the test's machine, as the operator."""
        return f"QUEUE_CLUSTER_KEY_FILE={self.folder}/cluster.key QUEUE_ADDR={self.pod(server).sandbox.ip}:8770 queue {command}"

    def status(self, server: str = "quorate-0") -> Json:
        """Return a server's status, which is empty while the server doesn't respond."""
        return dict(json.loads(attempt(self.queue("status --output json", server)).stdout or "{}"))

    def jobs(self) -> dict[str, Json]:
        """Return all jobs by their ids."""
        return {it["work_id"]: it for it in map(json.loads, sh(self.queue("list --all --output jsonl")).splitlines())}

    def await_voters(self, count: int, name: str = "quorate") -> None:
        """Wait until exactly these servers are the voters, and all are ready and know it."""
        servers = [f"{name}-{n}" for n in range(count)]

        def is_voter(server: str) -> bool:
            status = self.status(server)
            is_voting = status.get("role") in ("leader", "follower") and status["leader_id"]
            return bool(is_voting and sorted(status["voters"]) == servers and not status["learners"])

        wait_for(f"the voters {servers}", lambda: all(map(is_voter, servers)))
        wait_for("ready pods", lambda: self.get(f"statefulset {name}")["status"].get("readyReplicas") == count)

    def start_pod(self, name: str, image: str, script: str, secret: str | None = None) -> Pod:
        """Run a script in a pod that no drain evicts. The Secret is in /secret."""
        variables = {"QUEUE_ADDR": "quorate:8770", "QUEUE_ACCESS_TOKEN_FILE": "/secret/token"}
        container = {
            "name": "script",
            "image": image,
            "command": ["bash", "-c", script],
            "env": [{"name": name, "value": value} for name, value in variables.items()],
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": "secret", "mountPath": "/secret"}],
        }
        spec = {
            "nodeName": nodes.CLIENT_NODE,
            "restartPolicy": "Never",
            "securityContext": {
                "runAsNonRoot": True,
                "runAsUser": 999,
                "fsGroup": 999,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [container],
            "volumes": [{"name": "secret", **({"secret": {"secretName": secret}} if secret else {})}],
        }
        api("POST", f"/api/v1/namespaces/{self.name}/pods", {"metadata": {"name": name}, "spec": spec})
        return self.pod(name)

    def output_of(self, script: str, secret: str | None = None) -> str:
        """Run a script in a pod that has curl, and return its output."""
        pod = self.start_pod(f"script-{len(nodes.pods)}", "tools", script, secret)
        pod.process.wait(60)
        return pod.log.read_text()

    def store_token(self, name: str, options: str) -> None:
        """Like the page's `token`, but without `kubectl exec`."""
        create = self.queue(f"token create {name} {options}")
        self.run(f"{create} | kubectl create secret generic {name} --from-file=token=/dev/stdin")


class Load:
    """A producer with the token `app`, and the worker of workers.yaml."""

    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        namespace.store_token("mail-worker", "--scope claim --queue mail")
        namespace.run("kubectl apply --filename packaging/kubernetes/workers.yaml")
        self.producer = namespace.start_pod("producer", "quorate", PRODUCER, "app")
        self.step("started the load")

    def calls(self, outcome: str) -> list[str]:
        """Return the ids of the adds that were `acknowledged`, or that have `failed`."""
        return re.findall(rf"^{outcome} (\S+)\n", self.producer.log.read_text(), re.MULTILINE)

    def step(self, text: str) -> None:
        """Check that the producer still adds jobs after a step."""
        before = len(self.calls("acknowledged"))
        wait_for("more jobs", lambda: len(self.calls("acknowledged")) >= before + 5)
        say(f"{text} ({before} adds so far, {len(self.calls('failed'))} failed)")

    def finish(self) -> None:
        """Check that no call has failed, that each job has been completed in one attempt, and that no container has crashed."""
        self.namespace.run("kubectl delete pod producer")
        added = self.calls("acknowledged")
        wait_for("the last job", lambda: all(it["state"] == "completed" for it in self.namespace.jobs().values()))
        jobs = self.namespace.jobs()
        assert not (lost := [it for it in added if f"job-{jobs.get(it, {}).get('result')}" != it]), f"lost: {lost[:20]}"
        assert not (again := [it for it in added if jobs[it]["attempt"] != 1]), f"several attempts: {again[:20]}"
        assert not (crashed := [it.name for it in self.namespace.pods("") if it.restarts]), f"restarted: {crashed}"
        say(f"{len(added)} acknowledged jobs were completed, each in one attempt; {len(self.calls('failed'))} adds failed")
        assert not self.calls("failed"), re.sub(r"acknowledged .*\n", "", self.producer.log.read_text())
