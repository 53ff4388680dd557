#!/usr/bin/env bash
# What many queues, leases, workers and waiting claims cost: three voters on this machine, and what one caller waits for
# beside each of these.
#
#   benches/many_queues_and_workers.sh
set -euo pipefail
. "$(dirname "$0")/voters.sh"
ulimit -n "$(ulimit -Hn)"

row() { # row WHAT: what one caller waits for now
  # shellcheck disable=SC2046
  printf '%-42s %8s %8s %9s %6s\n' "$1" $(one_caller beside) "$(memory)"
}

each_of() { # each_of PATH FILE: posts every line of FILE, 16 at a time over connections that stay; says how long one took
  awk -v url="$(leader_url)$1" -v folder="$home" '{
    body = folder "/body-" NR; print > body; close(body)
    if (NR > 1) print "next"
    print "url = " url "\ndata-binary = @" body "\noutput = " folder "/answer-" NR
    print "header = \"Content-Type: application/json\"\nfail\nwrite-out = %{time_total}\\n"
  }' "$2" >"$home/calls"
  curl --parallel --parallel-max 16 --no-progress-meter -K "$home/calls" | sort -n |
    jq -rs '"p50 \(.[length / 2 | floor] * 1000 | round) ms, p99 \(.[length * 0.99 | floor] * 1000 | round)"'
}

start_three
leader_first
printf '%-42s %8s %8s %9s %6s\n' 'beside these' 'add ms' 'done ms' 'µs a job' MB
row nothing

for thousand in {0..9}; do
  jq -nc --argjson first "$((thousand * 1000))" '{items: [range(1000) | {queue: "q-\($first + .)", payload: .}]}'
done >"$home/adds"
each_of /work/add_batch "$home/adds" >"$home/took"
row '10,000 queues'

"$queue" bench fill --jobs 100000 --queue leased >/dev/null 2>&1
jq -nc 'range(1000) | {node_id: "w-\(.)", queues: ["leased"], max: 100, lease_ms: 3600000}' >"$home/claims"
echo "  a claim of 100 jobs: $(each_of /work/claim_batch "$home/claims")"
row 'and 100,000 leases of 1,000 workers'
for worker in {1..1000}; do
  jq -c '{node_id: "w-\($worker)", items: [.items[] | {work_id, token}]}' --arg worker "$worker" "$home/answer-$worker"
done >"$home/heartbeats"
begun=$EPOCHREALTIME
took=$(each_of /work/heartbeat "$home/heartbeats")
echo "  the heartbeat of a worker with 100 leases: $took; all 1,000 in $(jq -n "$EPOCHREALTIME - $begun | . * 10 | round / 10") s"

"$queue" bench --producers 1 --consumers 10000 --rate 1 --duration 12s --queue waited-for >/dev/null 2>&1 &
waiting=$!
sleep 5
row 'and 10,000 claims that wait'
wait "$waiting"
"$queue" bench --producers 64 --consumers 10000 --rate 1000 --duration 30s --queue waited-for -o json 2>/dev/null |
  jq -r '.latency_us.add_to_claimed | "  1,000 jobs a second go to them: claimed p50 \(.p50 / 1000 | round) ms after they were due, p99 \(.p99 / 1000 | round)"'
