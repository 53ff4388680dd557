"""Plays the nodes, the storage driver and the network plugin, by following the API server's objects."""

import base64
import shutil
import time
from pathlib import Path

from control_plane import api
from kubelet import PODS, Pod
from system import HOME, NODE_IP, Json, background, sh

#: No drain touches this node, because the scheduler doesn't use it.
CLIENT_NODE = "node-0"
#: There is no kubelet for the API server to call, so this script takes the place of `kubectl exec`.
KUBECTL = f"""#!/bin/bash
[ "$1" = exec ] || exec {shutil.which("kubectl")} "$@"
[ ! -e {HOME}/no-exec ] || {{ echo "this scenario must not use kubectl exec" >&2; exit 1; }}
if [ "$2" = -i ]; then shift; else exec </dev/null; fi
exec sh "{PODS}/$(kubectl config view --minify --output 'jsonpath={{..namespace}}')/${{2#pod/}}.exec" "${{@:4}}"
"""

#: Every pod that has been scheduled, by its uid, oldest first.
pods: dict[str, Pod] = {}


def start() -> None:
    """Register six nodes in three zones, and run their pods."""
    (HOME / "bin").mkdir(exist_ok=True)
    (HOME / "bin/kubectl").write_text(KUBECTL)
    (HOME / "bin/kubectl").chmod(0o755)
    for number in range(6):
        name, resources = f"node-{number}", {"cpu": "16", "memory": "64Gi", "pods": "100"}
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{number % 3}"}
        status = {"capacity": resources, "addresses": [{"type": "InternalIP", "address": NODE_IP}]}
        spec = {"unschedulable": name == CLIENT_NODE}
        api("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "spec": spec, "status": status})
    background(follow)


def items(path: str) -> list[Json]:
    """List the objects of a kind in all namespaces."""
    return list(api("GET", path)["items"])


def follow() -> None:
    """Start a kubelet's thread for each new pod, and keep its inputs and the firewall current."""
    firewall = ""
    while True:
        manifests = {it["metadata"]["uid"]: it for it in items("/api/v1/pods") if "nodeName" in it["spec"]}
        secrets = items("/api/v1/secrets?fieldSelector=type%3DOpaque")
        claims = [(it["metadata"], provision(it)) for it in items("/api/v1/persistentvolumeclaims")]
        for uid, pod in pods.items():
            pod.is_deleted = uid not in manifests or "deletionTimestamp" in manifests[uid]["metadata"]
        for uid, manifest in manifests.items():
            if uid not in pods:
                pods[uid] = Pod(manifest)
                background(pods[uid].run)
            pod = pods[uid]
            pod.claims = {it["name"]: folder for it, folder in claims if it["namespace"] == pod.namespace}
            pod.secrets = {
                it["metadata"]["name"]: {name: base64.b64decode(data).decode() for name, data in it["data"].items()}
                for it in secrets
                if it["metadata"]["namespace"] == pod.namespace
            }
        if (wanted := firewall_for([it for it in manifests.values() if "podIP" in it["status"]])) != firewall:
            sh("nft --file -", firewall := wanted)
        time.sleep(0.3)


def provision(claim: Json) -> Path:
    """Return the folder of a claim. A new claim gets an empty volume, which any node can mount."""
    name, namespace, uid = (claim["metadata"][it] for it in ("name", "namespace", "uid"))
    folder: Path = HOME / "volumes" / uid
    if not folder.exists():
        folder.mkdir(parents=True)
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {"name": name, "namespace": namespace, "uid": uid},
            "hostPath": {"path": str(folder)},
        }
        api("POST", "/api/v1/persistentvolumes", {"metadata": {"name": uid}, "spec": spec})
    return folder


def firewall_for(running: list[Json]) -> str:
    """Return the rules that enforce the network policies. A namespace's only label is its name."""

    def addresses(peer: Json, namespace: str) -> str:
        namespace = peer.get("namespaceSelector", {}).get("matchLabels", {}).get("kubernetes.io/metadata.name", namespace)
        labels = peer.get("podSelector", {}).get("matchLabels", {}).items()
        inside = [it for it in running if it["metadata"]["namespace"] == namespace]
        selected = [it["status"]["podIP"] for it in inside if labels <= it["metadata"].get("labels", {}).items()]
        return "{" + ", ".join([NODE_IP, *selected]) + "}"

    rules = ["type filter hook forward priority 0", "ct state established,related accept"]
    for policy in items("/apis/networking.k8s.io/v1/networkpolicies"):
        namespace = policy["metadata"]["namespace"]
        target = f"ip daddr {addresses(policy['spec'], namespace)}"
        rules += [
            f"{target} ip saddr {addresses(peer, namespace)} {port['protocol'].lower()} dport {port['port']} accept"
            for rule in policy["spec"]["ingress"]
            for peer in rule["from"]
            for port in rule["ports"]
        ]
        rules.append(f"{target} drop")
    return "add table ip policies; delete table ip policies; table ip policies { chain ingress { " + "; ".join(rules) + "; }; }"
