#!/usr/bin/env bash
# A night in a minute: what a backlog costs three nodes of `queue`, and afterwards three nodes of RabbitMQ (a quorum queue).
# Nobody claims the jobs. During the fill, a client adds small jobs to another queue: one after the other, at most 50 a second.
#
#   benches/peers/backlog_comparison.sh [JOBS_OF_100_KB [20000]] [JOBS_OF_2_KB [1000000]]
#
# `queue` gets requests of up to 256 KiB, as its clients send them. Each backlog, unless it has 0 jobs, has new servers and a row:
#   memory     the most anonymous memory of a node during the fill
#   disk       the leader's data directory after the fill
#   fill       the time until all jobs are acknowledged
#   CPU        the CPU time of the three nodes during the fill, per job
#   restart    the time from the leader's start after a `kill -9` until that node answers
#   p50, p99   the time until a small job is acknowledged
#
# If QUEUE is the path of a `queue`, the script uses that and builds none. It installs RabbitMQ from conda-forge, with
# micromamba. All servers listen on this machine's loopback. If RELEASED is the path of another `queue`, its servers get rows, too.
set -euo pipefail
[ -z "${QUEUE:-}" ] || QUEUE=$(realpath "$QUEUE")
[ -z "${RELEASED:-}" ] || RELEASED=$(realpath "$RELEASED")
cd "$(dirname "$0")"
large=${1:-20000} small=${2:-1000000}

source ./servers.sh

# The most seconds for a fill, and for a node until it answers.
patience=3600

port() { echo $((24201 + 10 * $1)); }

start_queue_node() { # start_queue_node N
  local at=$home/queue-$1
  mkdir -p "$at"
  "$server" serve --node-id "n$1" --data-dir "$at/db" --listen "127.0.0.1:$(port "$1")" --timing wide \
    --bootstrap-expect 3 --join 127.0.0.1:24212,127.0.0.1:24222,127.0.0.1:24232 >>"$at/out" 2>&1 &
  echo $! >"$at/pid"
}
start_queue() {
  for node in 1 2 3; do start_queue_node "$node"; done
  for node in 1 2 3; do until_answers queue "$node"; done
}

leader() { # leader SYSTEM: prints the node's number
  if [ "$1" = queue ]; then
    "$queue" leader -o plain --addr "http://127.0.0.1:$(port 1)" | tr -d n
  else
    RABBITMQ_CTL_DIST_PORT_MIN=25680 RABBITMQ_CTL_ERL_ARGS="-kernel inet_dist_use_interface {127,0,0,1}" \
      timeout 60 "$rabbitmq/rabbitmqctl" -q -n r1@localhost list_queues name leader | sed -n 's/^night\tr\(.\)@.*/\1/p'
  fi
}

# `queue` says that the node is ready. RabbitMQ has no such call: the node has to know all jobs.
answers() { # answers SYSTEM N
  if [ "$1" = queue ]; then
    curl -sf -m 5 "127.0.0.1:$(port "$2")/ready" >/dev/null
  else
    [ "$(timeout 5 "$peers" count "567$2" 2>/dev/null)" = "$jobs" ]
  fi
}
until_answers() { # until_answers SYSTEM N
  local end=$((SECONDS + patience))
  until answers "$@"; do
    [ "$SECONDS" -lt "$end" ] || fail "node $2 of $1 does not answer"
    sleep 0.05
  done
}

seconds_since() { awk "BEGIN {printf \"%.1f\", $EPOCHREALTIME - $1}"; }
memory() { awk '/RssAnon/ {printf "%.0f\n", $2 * 1.024 / 1000}' "/proc/$(cat "$home/$1/pid")/status"; }
cpu_us() { # cpu_us SYSTEM
  for node in 1 2 3; do sed 's/.*) //' "/proc/$(cat "$home/$1-$node/pid")/stat"; done |
    awk -v hz="$(getconf CLK_TCK)" '{ticks += $12 + $13} END {printf "%.0f\n", ticks * 1e6 / hz}'
}
percentile() { sort -n "$home/small" | awk -v part="$1" '{took[NR] = $1} END {print took[int((NR - 1) * part / 100) + 1]}'; }

row() { printf '%-9s %-16s %9s %8s %7s %7s %10s %7s %7s\n' "$@"; }

backlog() { # backlog NAME JOBS BYTES UNCONFIRMED: the last is per connection to RabbitMQ
  local system=$1 jobs=$2 bytes=$3 unconfirmed=$4 server=$queue most=0
  local begun end leads filling adding used fill cpu disk restart
  [ "$jobs" -gt 0 ] || return 0
  [ "$1" != released ] || system=queue server=$RELEASED
  "start_$system"
  cpu=$(cpu_us "$system")
  if [ "$system" = queue ]; then
    leads=$(port "$(leader queue)")
    "$peers" small queue "$leads" >"$home/small" & adding=$!
    begun=$EPOCHREALTIME
    "$queue" bench fill --addr "http://127.0.0.1:$leads" --queue night --jobs "$jobs" --payload "$bytes" \
      -o json >"$home/fill.out" & filling=$!
  else
    "$peers" small rabbitmq >"$home/small" & adding=$!
    begun=$EPOCHREALTIME
    "$peers" fill "$jobs" "$bytes" "$unconfirmed" >"$home/fill.out" & filling=$!
  fi

  end=$((SECONDS + patience))
  while kill -0 "$filling" 2>/dev/null; do
    [ "$SECONDS" -lt "$end" ] || fail "$system took too long to add the jobs"
    for node in 1 2 3; do
      used=$(memory "$system-$node") || fail "node $node of $system ended"
      [ "$used" -le "$most" ] || most=$used
    done
    timeout 0.5 tail -s 0.05 --pid="$filling" -f /dev/null || true
  done
  fill=$(seconds_since "$begun")
  cpu=$((($(cpu_us "$system") - cpu) / jobs))
  wait "$filling" || fail "$system did not take all jobs"
  kill -0 "$adding" 2>/dev/null || fail "$system did not take all small jobs"
  end "$adding"

  leads=$(leader "$system")
  disk=$(du -s --block-size=MB "$home/$system-$leads/db" | sed 's/MB.*//')
  end "$(cat "$home/$system-$leads/pid")"
  begun=$EPOCHREALTIME
  "start_${system}_node" "$leads"
  until_answers "$system" "$leads"
  restart=$(seconds_since "$begun")
  row "$1" "$jobs x $((bytes / 1000)) KB" "$most" "$disk" "$fill" "$cpu" "$restart" "$(percentile 50)" "$(percentile 99)"
  stop
  rm -rf "$home/$system"-[0-9]
}

row system backlog 'memory MB' 'disk MB' 'fill s' 'CPU us' 'restart s' 'p50 ms' 'p99 ms'
for system in queue ${RELEASED:+released} rabbitmq; do
  backlog "$system" "$large" 100000 50
  backlog "$system" "$small" 2000 1000
done
