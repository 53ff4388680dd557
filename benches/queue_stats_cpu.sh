#!/usr/bin/env bash
# The CPU time that one server spends on an autoscaler's `GET /queues/NAME`, as the backlog grows. In the queue `shared`, every job
# has its own share, and each share has a limit. The last column has a request that reads nothing, for comparison.
#
#   benches/queue_stats_cpu.sh [DEPTH…]     100000 1000000 by default
set -euo pipefail
depths=("$@")
[ "${#depths[@]}" != 0 ] || depths=(100000 1000000)
. "$(dirname "$0")/voters.sh"
requests=10000

cpu_ns() { awk '{sum += $1} END {printf "%.0f", sum}' /proc/"$(cat "$home/n1.pid")"/task/*/schedstat; }
cpu_us_of() { # cpu_us_of PATH
  local before
  before=$(cpu_ns)
  for _ in $(seq $requests); do echo "url = $QUEUE_ADDR$1"; done | curl -sf --config - >/dev/null
  echo $((($(cpu_ns) - before) / requests / 1000))
}
demand() { "$queue" queues "$1" -o json | jq .demand; }

"$queue" serve --node-id n1 --data-dir "$home/n1" --listen "127.0.0.1:$((ports + 1))" --peer-listen "$(peer 1)" 2>"$home/n1.log" &
echo $! >"$home/n1.pid"
disown
seconds_until is_ready 1 >/dev/null
QUEUE_ADDR=$(url 1)
export QUEUE_ADDR
"$queue" set-queue shared --share-max-leased 2 >/dev/null

row='%9s %14s %9s %15s %10s %11s\n'
# shellcheck disable=SC2059
printf "$row" jobs 'plain: demand' 'CPU us' 'shared: demand' 'CPU us' '/health us'
there=0
for depth in "${depths[@]}"; do
  seq $((there + 1)) "$depth" | sed 's/.*/{"queue": "plain", "payload": &}/' | "$queue" add --file - >/dev/null
  seq $((there + 1)) "$depth" | sed 's/.*/{"queue": "shared", "share": "&", "payload": 0}/' | "$queue" add --file - >/dev/null
  there=$depth
  # Otherwise a snapshot could begin during the measurement.
  curl -sf -X POST "$QUEUE_ADDR/admin/snapshot" >/dev/null
  # shellcheck disable=SC2059
  printf "$row" "$depth" "$(demand plain)" "$(cpu_us_of /queues/plain)" "$(demand shared)" "$(cpu_us_of /queues/shared)" "$(cpu_us_of /health)"
done
