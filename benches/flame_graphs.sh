#!/usr/bin/env bash
# Where the time goes, as pictures: a flame graph of the leader, of a follower and of the load itself, while 256 callers add
# jobs and 256 claim and complete them. Writes target/flames/*.svg.
#
#   benches/flame_graphs.sh [SECONDS [5]]
#
# Needs perf (Debian package linux-perf) and `cargo install inferno`.
set -euo pipefail
cd "$(dirname "$0")/.."
export RUSTFLAGS='-C force-frame-pointers=yes' CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-target}/flames
cargo build --profile dist --locked -p quorate
queue=$CARGO_TARGET_DIR/dist/queue seconds=${1:-5}

home=$(mktemp -d)
"$queue" bench --spawn 3 --producers 256 --consumers 256 --duration "$((seconds + 6))s" >/dev/null 2>&1 &
load=$!
trap 'kill $load 2>/dev/null || true; wait $load || true; rm -rf "$home"' EXIT
sleep 3 # until the load is even
declare -A pids=([load]=$load)
for pid in $(pgrep -P "$load"); do
  address=$(tr '\0' '\n' <"/proc/$pid/cmdline" | sed -n '/^--listen$/{n;p}')
  role=$(curl -s "http://$address/status" | jq -r .role)
  pids[$role]=$pid
done
mkdir -p target/flames
for role in leader follower load; do
  perf record --quiet -F 499 -g -p "${pids[$role]}" -o "$home/$role" -- sleep "$seconds" &
  records+=($!)
done
wait "${records[@]}"
for role in leader follower load; do
  perf script -i "$home/$role" 2>/dev/null | inferno-collapse-perf 2>/dev/null |
    inferno-flamegraph --title "queue, $role" --minwidth 0.3 --hash >"target/flames/$role.svg"
done
ls -l target/flames/*.svg
