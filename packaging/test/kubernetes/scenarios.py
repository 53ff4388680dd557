"""The scenarios, each in a namespace of its own. Start them with `run`."""

import os
import re
import shutil
import signal
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import control_plane
import nodes
import sandbox
from system import HOME, attempt, sh, stays_true, wait_for
from user import Load, Namespace, block, say

RELEASED = Path(os.environ["RELEASED"]) if "RELEASED" in os.environ else None
OLD_IMAGE = "registry.example.org/quorate:0.7.0"
CHART = "packaging/helm/quorate"
UPGRADE = f"helm upgrade quorate {CHART} --reset-then-reuse-values"
#: The seconds that an empty server waits before it joins.
JOIN_DELAY = 10


def lifecycle() -> None:
    """Upgrade, drain, lose a volume and scale, under load and without `kubectl exec`."""
    (HOME / "no-exec").touch()
    it = Namespace("lifecycle")
    it.run(block("keygen --cluster cluster.key"))
    assert len({pod.spec["nodeName"] for pod in it.pods("quorate-")}) == 3, "servers share a node"
    it.store_token("app", "--scope work")
    load = Load(it)

    def drain() -> None:
        leader = it.pod(it.status()["leader_id"])
        it.run(block("kubectl drain").replace("NODE", leader.spec["nodeName"]))
        assert it.pod(leader.name).spec["nodeName"] != leader.spec["nodeName"]
        it.await_voters(3)
        it.run(f"kubectl uncordon {leader.spec['nodeName']}")
        load.step("drained the leader's node")

    it.run(block("holdUpgrade=true"))
    assert all(len(it.pods(f"quorate-{n}")) == 2 for n in range(3)), "the upgrade didn't restart each server once"
    load.step("upgraded")
    drain()

    old_volume = it.pod("quorate-2").claims["data-quorate-2"]
    it.run(block("data-quorate-2 --wait=false"))
    empty = it.pod("quorate-2")
    assert empty.claims["data-quorate-2"] != old_volume
    it.await_voters(3)
    seconds = time.monotonic() - empty.started_at
    load.step(f"lost a volume: three ready voters {seconds:.1f} s after the empty pod's start")
    assert seconds < 30

    it.run(block("replicas=5"))
    it.await_voters(5)
    load.step("scaled to 5")
    it.run(it.queue("transfer quorate-4"))
    scale_down, delete_volumes = block("replicas=3").splitlines()
    it.run(scale_down)
    it.await_voters(3)
    load.step("scaled to 3, while quorate-4 was the leader")
    drain()
    it.run(delete_volumes)
    it.run(block("replicas=5"))
    it.await_voters(5)
    load.step("scaled to 5 again")
    load.finish()


def enable_backups(it: Namespace) -> None:
    """Take a backup as the page says, to a folder that plays the object storage."""
    it.run(f"""kubectl create secret generic backup-storage \
        --from-literal RCLONE_CONFIG_STORE_TYPE=alias --from-literal RCLONE_CONFIG_STORE_REMOTE=/storage/{it.name}""")
    (it.folder / "backup.yaml").write_text(block("uploader:"))
    it.run(block("token quorate-backup"))


def restore(it: Namespace, file: str) -> None:
    """Restore a backup as the page says."""
    it.run(block("restore.file=FILE").replace("FILE", file))
    it.run(block("--values values.yaml --wait"))
    it.await_voters(3)


def rotation_and_restore() -> None:
    """Rotate the key under load. Then delete the namespace, and get every job back from a scheduled backup."""
    it = Namespace("restore")
    it.run(block("keygen --cluster cluster.key") + block("token app"))
    it.run(f"{UPGRADE} --set networkPolicy.enabled=true --set-json networkPolicy.clients=[]")
    enable_backups(it)
    assert "timed out" in it.output_of("curl -sS --max-time 8 http://quorate:8770/ready"), "the policy admits any pod"
    it.run(f"{UPGRADE} --set networkPolicy.enabled=false; helm get values quorate --output yaml >values.yaml")
    say("a backup Job passed a network policy without clients")

    load, old_key = Load(it), (it.folder / "cluster.key").read_text()
    it.run(block("keygen --cluster new.key"))
    it.run(block("queue token repin").replace("in app", "in mail-worker app"))
    it.run("kubectl rollout restart deployment/mail-worker; kubectl rollout status deployment/mail-worker")
    it.run(block("mv new.key"))
    (it.folder / "old.key").write_text(old_key)
    it.fails(it.queue("count").replace("cluster.key", "old.key"))
    assert all(len(it.pods(f"quorate-{n}")) == 1 for n in range(3)), "a server was restarted"
    load.step("rotated the key")
    load.finish()

    it.run(f"""seq 500 | sed 's/.*/{{"queue": "waiting", "payload": &}}/' | ({it.queue("add --file -")})""")
    jobs, backups = it.jobs(), sandbox.STORAGE / it.name / "backups"
    (first,) = backups.iterdir()
    it.run(f"{UPGRADE} --set 'backup.schedule=* * * * *'")
    file = wait_for("a scheduled backup", lambda: [it for it in backups.glob("*.backup") if it != first])[0].name
    assert re.fullmatch(r"quorate-\d{4}-\d\d-\d\dT\d{6}Z\.backup", file), file
    assert "only for `helm template" in it.fails(f"{UPGRADE} --set restore.file={file}")
    it.run("""kubectl get secrets app backup-storage quorate-backup --output yaml | grep -v resourceVersion >secrets.yaml
        kubectl delete namespace restore""")
    it.run("""kubectl create namespace restore; kubectl label namespace restore pod-security.kubernetes.io/enforce=restricted
        kubectl create --filename secrets.yaml; kubectl create secret generic quorate-cluster --from-file=key=cluster.key""")
    started = time.monotonic()
    restore(it, file)
    fields = ("queue", "state", "payload", "result")
    restored = it.jobs()
    assert restored.keys() == jobs.keys()
    assert all(restored[name].get(field) == job.get(field) for name, job in jobs.items() for field in fields)
    say(f"restored all {len(jobs)} jobs on three voters in {time.monotonic() - started:.0f} s")
    client = it.start_pod("client", "quorate", "queue add", "app")
    assert client.process.wait(60) == 0, client.log.read_text()


def two_volumes_lost() -> None:
    """Lose the quorum, check that the empty servers neither join nor found a cluster, and restore the survivor's jobs."""
    it = Namespace("quorum")
    it.run(block("keygen --cluster cluster.key") + block("queue worker hello") + block("velero.io"))
    enable_backups(it)
    it.run(it.queue("token revoke quorate-backup"))
    it.run("""kubectl create job quorate-backup-denied --from=cronjob/quorate-backup
        kubectl wait --for=condition=failed job/quorate-backup-denied --timeout=3m""")
    assert len(list((sandbox.STORAGE / it.name / "backups").iterdir())) == 1
    say("a backup with a revoked token failed its Job, and uploaded nothing")

    it.run(it.queue("add --id after-the-backup"))
    jobs = it.jobs()
    it.run("kubectl delete pvc data-quorate-0 data-quorate-1 --wait=false; kubectl delete pod quorate-0 quorate-1")
    wait_for("the empty servers", lambda: it.status("quorate-0") and it.status("quorate-1"))
    stays_true("two fresh servers", lambda: all(it.status(f"quorate-{n}")["role"] == "fresh" for n in (0, 1)), 4 * JOIN_DELAY)
    assert it.status("quorate-2")["leader_id"] is None
    assert not it.get("statefulset quorate")["status"].get("readyReplicas")
    for server in ("quorate-1", "quorate-2"):
        advice = " ".join(f"{problem['text']} {problem['mend']}" for problem in it.status(server)["troubles"])
        assert "queue backup --stale" in advice and "restore" in advice, advice
    say(f"after {4 * JOIN_DELAY} s, nothing has joined, and the survivor and an empty server name the recovery")
    it.run(f"{UPGRADE}; helm rollback quorate")
    say("an upgrade and a rollback pass while there is no leader")

    ((survivor, revision),) = re.findall(r"(\S+) rev ([1-9]\d*)", it.run(block("grep '^rev'")))
    assert it.run(block("> rescued.backup").replace("POD", survivor)) == f"{len(jobs)} {revision}"
    sh(f"install -m 644 {it.folder}/rescued.backup {sandbox.STORAGE}/{it.name}/backups")
    it.run(block("helm uninstall"))
    restore(it, "rescued.backup")
    assert it.jobs().keys() == jobs.keys()
    say("restored the survivor's jobs on three voters")


def scaling() -> None:
    """Scale a release with another name beside a second release: to one server, during a join, and with a failing hook."""
    it = Namespace("scaling")
    it.run(block("keygen --cluster cluster.key").replace("--wait", "--wait --set replicas=1"))
    neighbour = it.pod("quorate-0")
    it.run("queue keygen --cluster jobs.key; kubectl create secret generic jobs-quorate-cluster --from-file=key=jobs.key")
    options = "--set replicas=1 --set networkPolicy.enabled=true --set-json networkPolicy.clients=[]"
    notes = it.run(f"helm install jobs {CHART} {options}")
    commands = "\n".join(re.findall(r"^    (kubectl .*)", notes, re.MULTILINE))
    it.run(commands.replace(" --namespace scaling", "") + "\nmv cluster.key neighbour.key; cp jobs.key cluster.key")
    assert it.run(it.queue("count --state completed", "jobs-quorate-0")) == "1", "the notes lead to no job"
    upgrade = f"helm upgrade jobs {CHART} --reset-then-reuse-values"

    it.run(f"{upgrade} --set replicas=3")
    wait_for("a joining server", lambda: it.status("jobs-quorate-2").get("role") == "fresh")
    it.run("helm rollback jobs --wait; kubectl delete pvc data-jobs-quorate-1 data-jobs-quorate-2")
    it.await_voters(1, "jobs-quorate")
    say("rolled back from 3 to 1 while two servers were joining")

    it.run(f"{upgrade} --set replicas=5 --wait")
    it.await_voters(5, "jobs-quorate")
    stays = it.pod("jobs-quorate-1")
    sandbox.signal_container(stays.process, signal.SIGSTOP)
    it.fails(f"{upgrade} --set replicas=3 --set scaleDownTimeoutSeconds=5")
    sandbox.signal_container(stays.process, signal.SIGCONT)
    assert "jobs-quorate-1 must stay" in it.pods("jobs-quorate-scale-down")[-1].log.read_text()
    it.await_voters(5, "jobs-quorate")
    say("scaled from 1 to 5; with a remaining server down, the hook failed and changed nothing")

    it.run(f"{upgrade} --set replicas=3 --wait")
    it.await_voters(3, "jobs-quorate")
    it.run(f"{upgrade} --set replicas=5")
    wait_for("the removed servers", lambda: it.status("jobs-quorate-3") and it.status("jobs-quorate-4"))
    stays_true("three voters", lambda: len(it.status("jobs-quorate-0")["voters"]) == 3, 2 * JOIN_DELAY)
    for n in (3, 4):
        it.run(block("queue add-voter").replace("quorate", "jobs-quorate").replace("-3", f"-{n}"))
    it.run("kubectl rollout status statefulset/jobs-quorate")
    it.await_voters(5, "jobs-quorate")
    say("removed servers with their old volumes stayed out until `queue add-voter`")

    it.run(f"{upgrade} --set replicas=1 --wait")
    it.await_voters(1, "jobs-quorate")
    assert it.run(it.queue("count --state completed", "jobs-quorate-0")) == "1"
    it.run("cp neighbour.key cluster.key")
    assert it.pod("quorate-0") is neighbour and it.status()["voters"] == ["quorate-0"] and not it.jobs()
    say("scaled from 5 to 1; the other release is unchanged")

    it.run(f"{upgrade} --set scaleDownTimeoutSeconds=5; {upgrade}")
    it.run("kubectl delete service jobs-quorate-peers")
    it.fails("helm rollback jobs")
    assert "no server names the voters" in it.pods("jobs-quorate-scale-down")[-1].log.read_text()
    it.run("kubectl delete job jobs-quorate-scale-down; helm uninstall jobs")
    it.run(f"""helm template jobs {CHART} --show-only templates/scale-down.yaml | kubectl create --filename -
        kubectl wait --for=condition=complete job/jobs-quorate-scale-down --timeout=1m""")
    say("the hook fails if it can't find the servers, and passes if nothing is installed")


def integrations() -> None:
    """Send the requests of KEDA and Prometheus through the network policy, and freeze a worker during an outage."""
    keda, monitoring, stranger = Namespace("keda"), Namespace("monitoring"), Namespace("stranger")
    sh("kubectl --namespace keda create deployment keda-operator --image keda-operator --replicas 0")
    it = Namespace("default")
    it.run(block("keygen --cluster cluster.key") + block("networkPolicy.enabled") + block("monitoring.podMonitor"))
    it.run(it.queue("set-queue mail --max-leased 2") + "\n" + it.queue("add --queue mail --delay 1h"))
    it.run(block("keda-operator"))
    worker = it.pod("mail-worker")
    it.run(it.queue("add --queue mail --wait"))
    it.run("kubectl scale deployment/mail-worker --replicas 0")
    worker.process.wait(60)
    it.run("\n".join([it.queue("add --queue mail")] * 5))
    scaler = it.get("scaledobject mail-worker")["spec"]["triggers"][0]["metadata"]
    token = worker.secrets["quorate-scaler"]["token"]
    response = keda.output_of(f"curl -sS --cacert /secret/quorate.crt --oauth2-bearer {token} {scaler['url']}", "quorate-ca")
    assert f'"{scaler["valueLocation"]}":2' in response, response
    (endpoint,) = it.get("podmonitor quorate")["spec"]["podMetricsEndpoints"]
    credentials, tls = endpoint["authorization"]["credentials"], endpoint["tlsConfig"]
    token = worker.secrets[credentials["name"]][credentials["key"]]
    ca = worker.secrets[tls["ca"]["secret"]["name"]][tls["ca"]["secret"]["key"]]
    scrape = f"""echo '{ca}' >/tmp/ca; curl -sS --max-time 8 --cacert /tmp/ca --oauth2-bearer {token} \
        --connect-to ::{it.pod("quorate-1").sandbox.ip}: {endpoint["scheme"]}://{tls["serverName"]}:8770/metrics"""
    assert 'queue_demand{queue="mail"} 2' in monitoring.output_of(scrape)
    assert "timed out" in stranger.output_of(scrape)
    assert it.status()["swim"] == {"members": 3, "suspect": 0, "down": 0}
    say("KEDA's and Prometheus's requests see a demand of 2 for 5 jobs; another namespace is blocked")

    it.run("kubectl scale deployment/mail-worker --replicas 2")
    wait_for("two workers", lambda: sh(it.queue("workers --output json")).count('"waiting":true') == 2)
    frozen, healthy = it.pods("mail-worker")[-2:]
    it.run("helm uninstall quorate")
    wait_for("the outage", lambda: all(pod.process.poll() is not None for pod in it.pods("quorate-")))
    sandbox.signal_container(frozen.process, signal.SIGSTOP)
    started = time.monotonic()
    wait_for("the frozen worker's restart", lambda: frozen.restarts, 150)
    assert healthy.passes(healthy.spec["containers"][0]["livenessProbe"], {}) and not healthy.restarts
    say(f"in a cluster outage, the probe restarted only the frozen worker, after {time.monotonic() - started:.0f} s")


def install_release(name: str) -> tuple[Namespace, Load]:
    """Install release 0.7 with its manifest, and start the load."""
    assert RELEASED, "set RELEASED"
    it = Namespace(name)
    it.run(block("keygen --cluster cluster.key").partition("helm install")[0])
    it.run(f"sed 's|quorate:0.7.0|{OLD_IMAGE}|' {RELEASED}/quorate.yaml | kubectl apply --filename -")
    it.await_voters(3)
    it.run(block("token app"))
    assert versions(it) == {("0.7.0", 9)}
    return it, Load(it)


def versions(it: Namespace) -> set[tuple[str, int]]:
    """Return the servers' releases and log versions."""
    statuses = [it.status(f"quorate-{n}") for n in range(3)]
    return {(status["version"], status["log_version"]["in_force"]) for status in statuses}


def current_version() -> tuple[str, int]:
    """Return the release and the log version of the program under test."""
    words = sh("queue --version").strip(")").split()
    return words[1], int(words[-1])


def released_manifest_to_manifest() -> None:
    """Upgrade release 0.7 in place with `kubectl apply`, grow it by hand, and adopt it with fewer replicas."""
    it, load = install_release("apply")
    it.run(block("kubernetes/quorate.yaml"))
    wait_for("the new log version", lambda: versions(it) == {current_version()})
    load.step("applied the new manifest")
    it.run("kubectl scale statefulset/quorate --replicas 5")
    wait_for("the new servers", lambda: it.status("quorate-3") and it.status("quorate-4"))
    for n in (3, 4):
        it.run(block("queue add-voter").replace("-3", f"-{n}"))
    it.await_voters(5)
    it.run(block("--take-ownership"))
    it.await_voters(3)
    load.step("added two voters by hand; an adoption with three replicas removed them")
    load.finish()


def released_manifest_to_chart() -> None:
    """Adopt release 0.7 into Helm, upgrade it with a hold, roll it back, and upgrade it for good."""
    it, load = install_release("adopt")
    old, held = ("0.7.0", 9), (current_version()[0], 9)
    for step, commands, version in [
        ("adopted", block("--take-ownership").replace(current_version()[0], old[0]), old),
        ("upgraded with a hold", block("holdUpgrade=true"), held),
        ("rolled back", block("helm rollback"), old),
        ("upgraded again", block("holdUpgrade=true"), held),
    ]:
        it.run(commands)
        assert versions(it) == {version}, versions(it)
        load.step(f"{step}: {version}")
    it.run(block("holdUpgrade=false"))
    wait_for("the new log version", lambda: versions(it) == {current_version()})
    load.step(f"ended the hold: {current_version()}")
    it.run(block("replicas=5"))
    it.await_voters(5)
    load.step("scaled to 5")
    load.finish()


def passes(scenario: Callable[[], None]) -> bool:
    """Run a scenario, and delete its pods. After a failure, print the end of their logs."""
    say(f"== {scenario.__name__}")
    earlier = len(nodes.pods)
    try:
        scenario()
    except Exception:
        for pod in list(nodes.pods.values())[earlier:]:
            print(f"-- {pod.folder.name}", *pod.log.read_text().splitlines()[-12:], sep="\n")
        print(attempt("kubectl get pods,jobs,pvc; kubectl events --types Warning | tail").stdout, traceback.format_exc())
        return False
    finally:
        (HOME / "no-exec").unlink(missing_ok=True)
        sh("kubectl delete cronjobs,jobs,statefulsets,deployments,pods --all --wait=false")
    return True


def main(queue: Path, names: list[str]) -> None:
    """Run the named scenarios and groups."""
    groups = {
        "operations": [lifecycle, rotation_and_restore, two_volumes_lost, scaling, integrations],
        "upgrades": [released_manifest_to_manifest, released_manifest_to_chart],
    }
    by_name = groups | {it.__name__: [it] for group in groups.values() for it in group}
    selected = [it for name in names or ["operations"] for it in by_name[name]]
    sh(f"mount -t tmpfs -o mode=755 test {HOME}; mkdir {HOME}/bin")
    shutil.copy(queue, HOME / "bin/queue")
    os.environ["PATH"] = f"{HOME}/bin:{os.environ['PATH']}"
    sandbox.build_images(HOME / "bin/queue", RELEASED)
    control_plane.start()
    nodes.start()
    failed = [it.__name__ for it in selected if not passes(it)]
    say(f"{len(selected) - len(failed)} of {len(selected)} scenarios passed")
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
