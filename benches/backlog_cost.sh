#!/usr/bin/env bash
# What it costs to have many jobs waiting: three voters on this machine, filled further and further. For each depth
# what one caller waits for and what its jobs take, how long a killed voter takes until it is ready again, and how long
# a new one until it has everything.
#
#   benches/backlog_cost.sh [DEPTH…]     1000 10000 100000 1000000 unless told otherwise; 10000000 wants 20 GB of memory
set -euo pipefail
depths=("$@")
[ "${#depths[@]}" != 0 ] || depths=(1000 10000 100000 1000000)
. "$(dirname "$0")/voters.sh"

ms_of() { # the median of 21 reads of PATH, ms
  for _ in $(seq 21); do curl -so /dev/null -w '%{time_total}\n' "${QUEUE_ADDR%%,*}$1"; done | sort -n | sed -n 11p | jq '. * 10000 | round / 10'
}

start_three

printf '%10s %8s %8s %9s %8s %8s %9s %9s %9s\n' jobs 'add ms' 'done ms' 'µs a job' 'list ms' 'stat ms' 'MB' 'restart s' 'join s'
there=0
for depth in "${depths[@]}"; do
  "$queue" bench fill --jobs $((depth - there)) --queue deep >/dev/null || { echo "$depth jobs cannot be added" >&2; exit 1; }
  there=$depth
  leader_first
  cycle=$(one_caller deep) memory=$(memory)
  list=$(ms_of '/work/list?queue=deep&limit=100') status=$(ms_of /work/status)
  follower=$([ "$("$queue" leader -o plain)" = n1 ] && echo 2 || echo 1)
  end "$follower"
  start "$follower"
  restart=$(seconds_until is_ready "$follower")
  start 4
  QUEUE_ADDR=$(leader_url)
  join=$(seconds_until "$queue" add-voter n4 --peer-addr "$(peer 4)" --timeout 10m)
  "$queue" remove-voter n4 >/dev/null
  QUEUE_ADDR=$(url 1),$(url 2),$(url 3)
  end 4
  rm -rf "$home/n4" "$home/n4.pid"
  # shellcheck disable=SC2086
  printf '%10s %8s %8s %9s %8s %8s %9s %9s %9s\n' "$depth" $cycle "$list" "$status" "$memory" "$restart" "$join"
done
