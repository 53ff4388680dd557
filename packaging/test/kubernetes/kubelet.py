"""Plays the kubelet for one pod: its volumes, init containers, probes, restarts and termination."""

import contextlib
import shlex
import signal
import subprocess
import time
import urllib.request
from collections import Counter
from pathlib import Path

from control_plane import api
from sandbox import Sandbox, expand, signal_container
from system import HOME, Json

PODS = HOME / "pods"


class Pod:
    """A scheduled pod with one main container. The node keeps `manifest`, `secrets` and `claims` current."""

    def __init__(self, manifest: Json) -> None:
        self.manifest, self.spec = manifest, manifest["spec"]
        self.namespace, self.name, self.uid = (manifest["metadata"][it] for it in ("namespace", "name", "uid"))
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.folder = PODS / self.namespace / f"{self.name}.{self.uid}"
        self.folder.mkdir(parents=True)
        self.log: Path = self.folder / "log"
        self.log.touch()
        self.secrets: dict[str, dict[str, str]] = {}
        self.claims: dict[str, Path] = {}
        self.is_deleted = False
        self.started_at = 0.0
        self.restarts = 0
        self.reported: Json = {}

    def run(self) -> None:
        """Run the pod until it has been deleted."""
        while (volumes := self.volumes()) is None and not self.is_deleted:
            time.sleep(0.2)
        if volumes is not None:
            self.sandbox = Sandbox(self.manifest, self.folder, volumes)
            self.report("Pending")
            (main,) = self.spec["containers"]
            has_succeeded = all(self.run_container(it, "Pending") for it in self.spec.get("initContainers", []))
            has_succeeded = has_succeeded and self.run_container(main, "Running")
            while self.spec["restartPolicy"] == "Always" and not self.is_deleted:
                self.restarts += 1
                self.report("Running")
                time.sleep(2)
                self.run_container(main, "Running")
            self.sandbox.close()
            self.report("Succeeded" if has_succeeded else "Failed")
        while not self.is_deleted:
            time.sleep(0.2)
        api("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def volumes(self) -> dict[str, Path] | None:
        """Bring the volumes up to date, and return their folders, unless a Secret or a claim is missing."""
        folders = {}
        for volume in self.spec.get("volumes", []):
            folder = self.folder / f"volume-{volume['name']}"
            folder.mkdir(exist_ok=True)
            if claim := volume.get("persistentVolumeClaim"):
                if claim["claimName"] not in self.claims:
                    return None
                folder = self.claims[claim["claimName"]]
            elif secret := volume.get("secret"):
                if (items := self.secrets.get(secret["secretName"], {} if secret.get("optional") else None)) is None:
                    return None
                for name, text in items.items():
                    if not (folder / name).exists() or (folder / name).read_text() != text:
                        (folder / ".new").write_text(text)
                        (folder / ".new").chmod(secret["defaultMode"])
                        (folder / ".new").rename(folder / name)
            folders[volume["name"]] = folder
        return folders

    def run_container(self, container: Json, phase: str) -> bool:
        """Run a container until it ends, and return whether it succeeded."""
        variables = self.sandbox.variables(container, self.secrets)
        self.enter = self.sandbox.enter(container, variables)
        (self.folder.parent / f"{self.name}.exec").write_text(f'exec {shlex.join(self.enter)} "$@"')
        command = [expand(it, variables) for it in container.get("command", ["queue"]) + container.get("args", [])]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.enter + command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.started_at = time.monotonic()
        probes = {it: container[it] for it in ("readinessProbe", "livenessProbe") if it in container}
        due = {kind: self.started_at + probe.get("initialDelaySeconds", 1) for kind, probe in probes.items()}
        failures = Counter[str]()
        passing = {"readinessProbe": "readinessProbe" not in probes, "livenessProbe": True}
        while self.process.poll() is None:
            for kind, probe in probes.items():
                if time.monotonic() >= due[kind]:
                    due[kind] = time.monotonic() + probe["periodSeconds"]
                    failures[kind] = 0 if self.passes(probe, container) else failures[kind] + 1
                    if not 0 < failures[kind] < probe["failureThreshold"]:
                        passing[kind] = not failures[kind]
            self.report(phase, is_ready=phase == "Running" and passing["readinessProbe"])
            self.volumes()
            if self.is_deleted or not passing["livenessProbe"]:
                self.stop(container, self.spec if self.is_deleted else self.spec | probes["livenessProbe"])
            time.sleep(0.2)
        return self.process.returncode == 0

    def passes(self, probe: Json, container: Json) -> bool:
        """Run a probe once."""
        if "exec" in probe:
            return subprocess.run(self.enter + probe["exec"]["command"], capture_output=True).returncode == 0
        port = next(it["containerPort"] for it in container["ports"] if it["name"] == probe["httpGet"]["port"])
        url = f"http://{self.sandbox.ip}:{port}{probe['httpGet']['path']}"
        with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=probe["timeoutSeconds"]):
            return True
        return False

    def stop(self, container: Json, settings: Json) -> None:
        """Run the preStop hook, send SIGTERM, and kill the container when its grace period has passed."""
        deadline = time.monotonic() + settings["terminationGracePeriodSeconds"]
        if hook := container.get("lifecycle", {}).get("preStop"):
            subprocess.run(self.enter + hook["exec"]["command"], check=True)
        signal_container(self.process, signal.SIGTERM)
        try:
            self.process.wait(deadline - time.monotonic())
        except subprocess.TimeoutExpired:
            signal_container(self.process, signal.SIGKILL)
            self.process.wait()

    def report(self, phase: str, *, is_ready: bool = False) -> None:
        """Send the pod's status to the API server, if it has changed."""
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        status = {"phase": phase, "conditions": conditions, "podIP": self.sandbox.ip, "podIPs": [{"ip": self.sandbox.ip}]}
        if status != self.reported:
            api("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status})
            self.reported = status
