#!/usr/bin/env python3
"""Upgrades the last release's shop under load, in the order of the upgrade page: servers, then producers, then workers.

    benches/clients/django_shop_upgrade.py OLD_QUEUE OLD_CHECKOUT [--seed N]

Orders arrive throughout. When the log switches, and again when the workers change, some workflows sleep, some wait for an
approval, and some wait for their children. `django_shop.py` has the rules for the orders.

Requires `clients/python[dev]`, PostgreSQL, Go, `ip`, and namespaces.
"""

import argparse
import random
import signal
import sys
from collections import Counter
from pathlib import Path

from cluster import VOTERS, Cluster, wait_until
from django_shop import Postgres, Release, Shop, current_release, enter_namespaces

#: Refunded orders sleep for long enough that a stage of the upgrade falls into the sleep.
LONG_SLEEP = {'job.sleep("settlement", 2)': 'job.sleep("settlement", 30)'}
ORDERS_AFTERWARDS = 200
WAITS = ("settlement", "approval", "labels")


def suspended(cluster: Cluster) -> Counter[str]:
    """Count the suspended workflows by the name of their wait."""
    return Counter(job["waiting_for"] for job in cluster.jobs("default") if job.get("waiting_for"))


def wait_for_more_orders(shop: Shop, orders: int) -> None:
    """Wait until this many further orders are closed."""
    closed = "store_order WHERE state = 'closed'"
    target = shop.count(closed) + orders
    wait_until(lambda: shop.count(closed) >= target, "the shop closes no orders", 120)


def suspend_workflows(shop: Shop, cluster: Cluster) -> None:
    """Stop the workers of the children, and wait for workflows in each of the waits. The caller has paused the approver."""
    wait_until(lambda: suspended(cluster)["approval"] >= 5, "no workflow waits for an approval")
    shop.stop("Go worker")
    wait_until(lambda: suspended(cluster)["labels"] >= 5, "no workflow waits for its children")


def require_suspended(cluster: Cluster, moment: str) -> None:
    """Print the suspended workflows, and require some in each of the waits."""
    counts = suspended(cluster)
    print(f"{moment}: {dict(counts)}", flush=True)
    assert all(counts[name] for name in WAITS), "a kind of wait is missing"


def upgrade_servers(shop: Shop, cluster: Cluster, new: Release) -> None:
    """Restart each voter with the new program, once that is safe. The old workers and relays keep running."""
    old_version = cluster.call("GET", "/status")["log_version"]["in_force"]
    cluster.program = new.program
    for voter in VOTERS:
        if voter == VOTERS[-1]:
            suspend_workflows(shop, cluster)
        cluster.operate("can-stop", f"n{voter}", "--wait", "50s")
        cluster.kill(voter, signal.SIGTERM)
        cluster.start(voter)

    wait_until(lambda: cluster.call("GET", "/status")["log_version"]["in_force"] > old_version, "the log doesn't switch")
    require_suspended(cluster, "at the switch of the log")
    shop.start("Go worker")


def upgrade(shop: Shop, cluster: Cluster, new: Release) -> None:
    """Upgrade the running shop."""
    wait_for_more_orders(shop, 50)

    # The old web processes can't approve an order on new servers.
    with shop.approvals:
        upgrade_servers(shop, cluster, new)
        shop.install(new, LONG_SLEEP)
        shop.manage("migrate")
        shop.roll("web process")
        shop.roll("relay")

    # The old workers now get their approvals as messages.
    wait_for_more_orders(shop, 100)

    with shop.approvals:
        suspend_workflows(shop, cluster)
        shop.stop("Python worker")
        require_suspended(cluster, "at the change of the workers")
        shop.start("Python worker", "Go worker")


def main() -> bool:
    """Return whether all orders are right."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old_queue", type=Path)
    parser.add_argument("old_checkout", type=Path)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="fixes the orders, not their timing")
    options = parser.parse_args()

    enter_namespaces()
    print(f"seed {options.seed}", flush=True)
    old = Release(options.old_checkout.resolve(), str(options.old_queue.resolve()))

    is_right = False
    with (
        Cluster(is_closed=True, program=old.program) as cluster,
        Postgres(fsync=True) as postgres,
        Shop(cluster, postgres) as shop,
    ):
        try:
            shop.install(old, LONG_SLEEP)
            shop.manage("migrate", "--run-syncdb")
            shop.start(*shop.processes)
            shop.open(random.Random(options.seed))

            upgrade(shop, cluster, current_release())
            orders = len(shop.acknowledged) + ORDERS_AFTERWARDS
            wait_until(lambda: shop.has_orders(orders), "the upgraded shop takes no orders", 120)
            shop.finish_orders()
            shop.supervise()

            is_right = not shop.report(has_bad_deploys=False)
        finally:
            if not is_right:
                shop.keep_logs(f"shop-upgrade-{options.seed}")
    return is_right


if __name__ == "__main__":
    sys.exit(not main())
