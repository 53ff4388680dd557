"""Checks FOLDER/all.yaml, which is rendered with all-options.yaml, and splits it for kubernetes-validate and promtool."""

import sys
from pathlib import Path

import yaml

folder = Path(sys.argv[1])
objects = {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all((folder / "all.yaml").read_text()) if it}
specs = {key: it["spec"] for key, it in objects.items()}
assert all("jobs-quorate" in name for _, name in objects), "two releases in one namespace would share a name"

servers = specs["StatefulSet", "jobs-quorate"]["template"]
jobs = [spec.get("jobTemplate", {"spec": spec})["spec"]["template"] for (kind, _), spec in specs.items() if "Job" in kind]
selectors = [it["selector"].get("matchLabels", it["selector"]) for it in specs.values() if "selector" in it]
assert (len(jobs), len(selectors)) == (3, 5)
for selector in selectors:
    selected = [it for it in (servers, *jobs) if selector.items() <= it["metadata"]["labels"].items()]
    assert selected == [servers], f"{selector} must select the servers, and no Job"

callers = [it["podSelector"].get("matchLabels") for it in specs["NetworkPolicy", "jobs-quorate"]["ingress"][1]["from"][:2]]
for job in (it["metadata"] for it in jobs):
    labels = job["labels"] | {"app.kubernetes.io/instance": "an Argo CD application"}
    assert any(it.items() <= labels.items() for it in callers), "the network policy must allow the Jobs"
    assert (labels["team"], job["annotations"]) == ("shop", {"sidecar.istio.io/inject": "false"})

variables = {it["name"]: it.get("value") for it in servers["spec"]["containers"][0]["env"]}
assert (variables["QUEUE_ARCHIVE_MAX_BYTES"], variables["QUEUE_GOSSIP"]) == ("10000000000", "false")
alerts = Path(__file__).resolve().parents[3] / "monitoring/alerts.yml"
assert specs["PrometheusRule", "jobs-quorate"] == yaml.safe_load(alerts.read_text())

built_in = [it for it in objects.values() if not it["apiVersion"].startswith("monitoring.coreos.com")]
(folder / "built-in.yaml").write_text(yaml.safe_dump_all(built_in))
(folder / "backup-alert.yml").write_text(yaml.safe_dump(specs["PrometheusRule", "jobs-quorate-backup"]))
