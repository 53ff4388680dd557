"""The real parts of Kubernetes: etcd, the API server, the controllers, the scheduler, kube-proxy and CoreDNS."""

import http.client
import json
import ssl
import subprocess
import threading

from system import HOME, NODE_IP, Json, attempt, sh, wait_for

FOLDER = HOME / "control-plane"
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,cronjob,disruption,endpointslice,garbagecollector,namespace,"
    "persistentvolume-binder,pvc-protection,pv-protection"
)
COREFILE = f"""
cluster.local {{
    bind {NODE_IP}
    kubernetes {{
        kubeconfig {HOME}/.kube/config
    }}
}}
. {{
    bind {NODE_IP}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""
#: The operators of these kinds don't run, so any content is accepted.
CUSTOM_KINDS = {
    "keda.sh/v1alpha1": ["ScaledObject", "TriggerAuthentication"],
    "monitoring.coreos.com/v1": ["PodMonitor", "PrometheusRule"],
}

connections = threading.local()


def api(method: str, path: str, body: Json | None = None) -> Json:
    """Call the API server. The result is empty if the object is gone, or has been replaced."""
    if not hasattr(connections, "own"):
        trust = ssl.create_default_context(cafile=FOLDER / "apiserver.crt")
        connections.own = http.client.HTTPSConnection("127.0.0.1", 6443, context=trust, timeout=60)
    kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": "Bearer test", "Content-Type": f"application/{kind}"}
    try:
        connections.own.request(method, path, body and json.dumps(body), headers)
        response = connections.own.getresponse()
    except http.client.RemoteDisconnected, ssl.SSLEOFError, BrokenPipeError:  # The server closes idle connections.
        del connections.own
        return api(method, path, body)
    result: Json = json.load(response)
    if response.status in (404, 409) or "metadata.uid" in result.get("message", ""):
        return {}
    assert response.status < 300, f"{method} {path}: {result}"
    return result


def start_daemon(command: str) -> None:
    """Start a program that runs until the test ends."""
    words = command.split()
    with (FOLDER / f"{words[0]}.log").open("w") as log:
        subprocess.Popen(words, cwd=FOLDER, stdout=log, stderr=log)


def start() -> None:
    """Start the control plane, and make it the target of `kubectl` and `helm`."""
    FOLDER.mkdir()
    (FOLDER / "Corefile").write_text(COREFILE)
    sh(f"""ip link set lo up; ip address add {NODE_IP} dev lo; ip route add default dev lo
        echo 1 >/proc/sys/net/ipv4/ip_forward
        openssl genrsa -out {FOLDER}/accounts.key 2048; echo test,admin,1,system:masters >{FOLDER}/tokens.csv""")
    start_daemon("etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379")
    start_daemon(f"""kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir . --bind-address 127.0.0.1
        --advertise-address {NODE_IP} --token-auth-file tokens.csv --service-cluster-ip-range 10.78.0.0/24
        --service-account-issuer test --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
        --disable-admission-plugins ServiceAccount,TaintNodesByCondition""")
    sh(f"""kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority {FOLDER}/apiserver.crt
        kubectl config set-credentials test --token test
        kubectl config set-context test --cluster test --user test; kubectl config use-context test""")
    wait_for("the API server", lambda: attempt("kubectl get --raw /readyz").returncode == 0)
    for group_version, kinds in CUSTOM_KINDS.items():
        for kind in kinds:
            define(*group_version.split("/"), kind=kind)
    config = f"--kubeconfig {HOME}/.kube/config"
    alone = f"{config} --leader-elect=false --secure-port 0"
    start_daemon(f"kube-controller-manager {alone} --controllers {CONTROLLERS} --pvclaimbinder-sync-period 2s")
    start_daemon(f"kube-scheduler {alone}")
    # With these zeros, it changes no kernel setting outside the test's namespace.
    start_daemon(f"""kube-proxy {config} --proxy-mode nftables --hostname-override node-0 --oom-score-adj 0
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0s --conntrack-tcp-timeout-close-wait 0s""")
    start_daemon("coredns")


def define(group: str, version: str, *, kind: str) -> None:
    """Define a custom resource."""
    plural, schema = f"{kind.lower()}s", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    versions = [{"name": version, "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}]
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
    path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    api("POST", path, {"metadata": {"name": f"{plural}.{group}"}, "spec": spec})
