#!/usr/bin/env bash
# CPU per job on three voters, without the archive and while it takes jobs as fast as they finish, as it does after a cluster's
# first hour. Fails if the archive drops a job, or if the load or the archive misses the rate. Requires cc.
#
#   [RATE=10000] [MARGIN=5] benches/archive_cpu.sh [SECONDS [10]]
set -euo pipefail
rate=${RATE:-10000} seconds=${1:-10}
# shellcheck source=benches/voters.sh
. "$(dirname "$0")/voters.sh"
# Before each measurement, the load runs for this many seconds. That fills the archive, so that it evicts a job for each new job.
warm_up=5
# Seconds for a voter's restart, between the clock's jump and the first archived job.
margin=${MARGIN:-5}
export QUEUE_ARCHIVE_MAX_JOBS=$((rate * warm_up))

load() { "$queue" bench --rate "$rate" --producers 256 --consumers 256 --coalesce --duration "$1s" --queue load -o json; }
archives() { curl -sf "$(url 1)/status" "$(url 2)/status" "$(url 3)/status" | jq -sc 'map(.archive)'; }
is_archiving() { [[ $(curl -sf "$(url 2)/status") =~ \"written\":\ ?[1-9] ]]; }
write() { "$queue" set-queue clock --max-attempts 1 >/dev/null; }
restart() { end "$1" && start "$1" && seconds_until is_ready "$1" >/dev/null; }

cc -shared -fPIC -o "$home/later.so" "$root/tests/released/later.c"
start_three
begun=$SECONDS
load $warm_up >/dev/null
without=$(load "$seconds")
# These jobs keep the archive busy if the second measurement starts late.
load 1 >/dev/null

# Jobs are archived an hour after they finished, by the leader's clock. That clock jumps to just before the first job's time.
# The preloaded library is slow and breaks timed waits, so no voter has it during a measurement.
# The jump can cost a leader its leadership before it has written the new time. A delayed job shows whether it succeeded.
"$queue" add clock --payload 1 --delay 30m >/dev/null
tries=0
until [ "$("$queue" count --queue clock --state pending)" = 1 ]; do
  [ $((tries += 1)) -le 8 ] || { echo "the cluster's clock didn't advance" >&2; exit 1; }
  LD_PRELOAD=$home/later.so AN_HOUR_LATER=$home/later-$tries restart 1
  seconds_until "$queue" transfer n1 >/dev/null
  # A new leader's clock starts with its first write.
  write
  echo $((3600 - (SECONDS - begun) - margin)) >"$home/seconds"
  mv "$home/seconds" "$home/later-$tries"
  write
done
restart 1
deadline=$((SECONDS + margin + 10))
until is_archiving; do
  [ $SECONDS -lt $deadline ] || { echo "the archive didn't start" >&2; exit 1; }
  sleep 0.1
done

load $warm_up >/dev/null
before=$(archives)
with=$(load "$seconds")
after=$(archives)

jq -rs --argjson rate "$rate" --argjson seconds "$seconds" '
  def row: "\(.cpu_us_per_job | round) µs of CPU per job at \(.jobs_per_second | round) jobs/s";
  def misses_rate: . < 0.9 * $rate or . > 1.1 * $rate;
  . as [$without, $with, $before, $after]
  | [range(3) | $after[.].written - $before[.].written] as $written
  | "without the archive: \($without | row)",
    "with the archive:    \($with | row)",
    "ratio:               \($with.cpu_us_per_job / $without.cpu_us_per_job * 100 | round / 100)",
    "jobs of each voter:  \($written) written, \($after | map(.dropped)) dropped, \($after | map(.jobs)) kept",
    (if any($after[]; .dropped > 0) then "the archive dropped jobs\n"
     elif any($without, $with; .jobs_per_second | misses_rate) then "the load missed the rate\n"
     elif any($written[]; . / $seconds | misses_rate) then "the archive missed the rate\n"
     else empty end | halt_error(1))' <<<"$without $with $before $after"
