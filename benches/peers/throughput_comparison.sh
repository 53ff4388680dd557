#!/usr/bin/env bash
# The same load on three servers of `queue`, of RabbitMQ (a quorum queue), and of NATS JetStream with its default and with
# `sync_interval: always`. The systems take turns, so that a slow period of the machine affects all of them. Prints the jobs per
# second that are added, claimed and completed: with a connection for each caller, and with clients that the callers share.
# All callers connect to the leader, except in the row `queue_spread`, where they are spread over the three servers.
#
#   [NATS_SERVER=PATH] benches/peers/throughput_comparison.sh [REPEATS [3]] [CALLERS [256]] [SECONDS [10]] [FLAG of `queue bench`]...
#
# It installs RabbitMQ from conda-forge, with micromamba, and requires `nats-server` 2.10 or newer. All servers use loopback.
set -euo pipefail
if ! nats=$(command -v "${NATS_SERVER:-nats-server}") || [[ $("$nats" --version) =~ v2\.[0-9]\. ]]; then
  echo "set NATS_SERVER to the path of nats-server 2.10 or newer: older ones lack sync_interval" >&2
  exit 2
fi
nats=$(realpath "$nats")
cd "$(dirname "$0")"
repeats=${1:-3} callers=${2:-256} seconds=${3:-10} flags=("${@:4}")

source ./servers.sh
"$nats" --version

start_nats() { # start_nats [SETTING of JetStream]
  for node in 1 2 3; do
    cat >"$home/nats-$node.conf" <<CONF
server_name: n$node
listen: 127.0.0.1:422$node
jetstream {
  store_dir: "$home/nats-$node"
  ${1:-}
}
cluster { name: peers, listen: 127.0.0.1:624$node, routes: [nats://127.0.0.1:6241, nats://127.0.0.1:6242, nats://127.0.0.1:6243] }
CONF
    "$nats" -c "$home/nats-$node.conf" >"$home/nats-$node.out" 2>&1 &
  done
  for node in 1 2 3; do wait_for "422$node"; done
}
start_nats_fsync() { start_nats 'sync_interval: always'; }

bench() { "$queue" bench --spawn 3 --producers "$callers" --consumers "$callers" --duration "${seconds}s" "${flags[@]}" "$@" 2>/dev/null; }

for _ in $(seq "$repeats"); do
  bench --at-leader >>"$home/queue-own"
  bench >>"$home/queue_spread-own"
  bench --coalesce >>"$home/queue-shared"
  for system in rabbitmq nats nats_fsync; do
    for clients in own shared; do
      "start_$system"
      "$peers" "${system%_fsync}" "$clients" "$callers" "$seconds" >>"$home/$system-$clients"
      stop
      rm -rf "$home/${system%_fsync}"-[0-9]*
    done
  done
done

median() { sort -n "$1" | sed -n "$(((repeats + 1) / 2))p"; }
printf '%-24s %-20s %10s   of all runs\n' "$callers + $callers callers" 'with' 'jobs/s'
for clients in own shared; do
  if [ "$clients" = own ]; then with='a connection each'; else with='shared clients'; fi
  for system in queue queue_spread rabbitmq nats nats_fsync; do
    rates=$home/$system-$clients
    [ -e "$rates" ] || continue
    printf '%-24s %-20s %10s   %s\n' "$system" "$with" "$(median "$rates")" "$(tr '\n' ' ' <"$rates")"
  done
done
