#!/usr/bin/env bash
# Measures the figures of docs/performance.md with the `dist` build of this commit. It takes over an hour, and
# needs a machine that does nothing else, 20 GB of memory, and root for namespaces and packages. The part `peers` needs
# NATS_SERVER, the path of a current `nats-server`. RELEASED, the path of the last release's `queue`, is the control of failovers.
#
#   benches/performance_report.sh [PART…]    by default, all parts that have no result for this commit yet; `build` only builds
#
# Each part's output is in target/figures/COMMIT/PART.txt. A part that fails doesn't keep the others from running.
set -uo pipefail
[ -z "${RELEASED:-}" ] || RELEASED=$(realpath "$RELEASED")
[[ ${NATS_SERVER:-} != */* ]] || NATS_SERVER=$(realpath "$NATS_SERVER")
cd "$(dirname "$0")/.." || exit
. .ci/tools
parts=(failover peers golang sqs outbox load archive erase logs overload burst depth night clients interfaces takeover crowd encryption distance soak sustained chaos)
built=${CARGO_TARGET_DIR:-$PWD/target}
results=$built/figures/$(git describe --always --dirty)
export QUEUE=$built/dist/queue QUEUE_BIN=$built/dist/queue HARNESS=$built/dist/jepsen-like PATH=$PATH:/usr/sbin

harness() { "$HARNESS" "$@" --queue-bin "$QUEUE" --store "$results/store"; }
trials() { benches/failover_time.sh "$results/store" "$@"; }
three_times() { "$@" && "$@" && "$@"; }
each() { # each COMMAND: runs it with each line of stdin as its last words; fails at the end if one has failed
  local words status=0
  while read -ra words; do
    echo "+ ${words[*]}"
    "$@" "${words[@]}" </dev/null || status=1
  done
  return $status
}

failover() {
  printf '%s\n' '--fault '{kill,stop,partition,term}' --load '{0,64} '--nodes 5 --fault '{kill,stop}' --load '{0,64} |
    each trials --encrypted --trials 20
}
distance() {
  printf '%s\n' '--round-trip '{30,80,160}' --fault '{'kill --load 0','stop --load 64'} | each trials --encrypted --trials 10
}
peers() { benches/peers/throughput_comparison.sh 3 256 6; }
golang() { benches/go/throughput_comparison.sh; }
night() { benches/peers/backlog_comparison.sh; }
clients() { debian redis-server redis-server && use_go && benches/clients/client_throughput.py --released ''; }
interfaces() {
  debian '/usr/lib/postgresql/*/bin/initdb' postgresql && pypi python --editable 'clients/python[dev]' && use_go || return
  "$tools/python/bin/python" benches/interfaces/feature_times.py "$QUEUE"
}
takeover() {
  benches/clients/retry_and_cancel_latency.py --times 10 --clients python,python-async,typescript && trials --fault worker-kill --trials 10
}
sqs() {
  debian haproxy haproxy && pypi sqs boto3 || return
  printf '%s\n' throughput kills | each "$tools/sqs/bin/python" benches/clients/sqs_api.py
}
outbox() {
  debian '/usr/lib/postgresql/*/bin/initdb' postgresql && pypi python --editable 'clients/python[dev]' || return
  printf '%s\n' latency drain django | each three_times "$tools/python/bin/python" benches/clients/outbox_relay.py
}
one_load() { "$QUEUE" bench "$@" --spawn 3 --duration 10s -o json | jq -c '{jobs_per_second, cpu_us_per_job, latency_us}'; }
load() {
  each three_times one_load <<LOADS
--producers 256 --consumers 256
--producers 256 --consumers 256 --coalesce
--producers 16 --consumers 16 --batch 100
add --producers 1
--rate 1000
LOADS
}
archive() { three_times benches/archive_cpu.sh; }
erase() { benches/archive_search_and_erase.py; }
logs() { benches/clients/job_logs.py latency; }
overload() { three_times benches/overload_latency.sh; }
burst() { use_go && printf '%s\n' 'pool 300' 'once 100' 'go=4 300' | sed 's/$/ 3000/' | each three_times benches/clients/burst_isolation.py adds; }
depth() { benches/backlog_cost.sh 1000 100000 1000000 10000000; }
crowd() { benches/many_queues_and_workers.sh; }
encryption() { benches/encryption_cost.sh 5 4; }
soak() { harness soak --encrypted --minutes 2 --load 64 --burn 2; }
sustained() { benches/clients/sustained_memory.py; }
chaos() { harness run --nodes 5 --time 300s --require-conditions; }

for part in "$@"; do
  [[ " build ${parts[*]} " = *" $part "* ]] || { echo "there is no part $part: take some of ${parts[*]}" >&2; exit 2; }
done
cargo build --profile dist --locked &&
  cargo build --release --locked --manifest-path benches/peers/Cargo.toml || exit
[ "$*" != build ] || exit 0
mkdir -p "$results"
{ date -u; git log -1 --oneline; sed -n '/^model name/{p;q}' /proc/cpuinfo; echo "$(nproc) cores"; free -g; } >>"$results/machine.txt"

failed=()
for part in ${1+"$@"} $([ $# != 0 ] || echo "${parts[@]}"); do
  [[ $# != 0 || $results = *-dirty || ! -e $results/$part.txt ]] || continue
  rm -f "$results/$part.txt"
  printf '\n== %s (%s s)\n' "$part" $SECONDS
  if "$part" 2>&1 | tee "$results/$part.failed"; then mv "$results/$part".{failed,txt}; else failed+=("$part"); fi
done
printf '\n== done (%s s): %s\n' $SECONDS "$results"
[ "${#failed[@]}" = 0 ] || { printf 'failed: %s\n' "${failed[@]}"; exit 1; }
