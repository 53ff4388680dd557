#!/usr/bin/env bash
# More than three voters can do: 400 callers add by the hundred without pause. Beside them, a few callers add and complete 20 jobs a
# second. Prints how long those wait, in µs, how many jobs a second the 400 have added, and which requests of both were refused.
#
#   benches/overload_latency.sh
set -euo pipefail
# shellcheck source=benches/voters.sh
. "$(dirname "$0")/voters.sh"

# `queue bench` exits with 1 after a refused request.
bench() { "$queue" bench "$@" -o json || [ $? = 1 ]; }

start_three
leader_first
bench add --producers 400 --batch 100 --queue flood --duration 15s >"$home/flood" &
flood=$!
bench --producers 8 --consumers 8 --rate 20 --queue few --duration 14s | jq -ce '{failures} + (.latency_us | {add, complete})'
wait "$flood"
jq -ce '{failures, jobs_per_second}' "$home/flood"
