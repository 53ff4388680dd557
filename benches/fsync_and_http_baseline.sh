#!/usr/bin/env bash
# What this machine allows at best: writes that are synced one by one, and requests over HTTP that ask for nothing.
#
#   benches/fsync_and_http_baseline.sh      needs wrk and fio, Debian packages, and installs them when they are missing
set -euo pipefail
command -v wrk >/dev/null && command -v fio >/dev/null || { apt-get update -q && apt-get install -qy --no-install-recommends wrk fio; } >&2
. "$(dirname "$0")/voters.sh"

asked() { # asked WHAT CONNECTIONS
  local before answered after
  before=$(cpu)
  answered=$(wrk -t 1 -c "$2" -d 5 --latency "$(url 1)/health" | awk '/50%/ {p50 = $2} /requests in/ {n = $1} END {print n, p50}')
  after=$(cpu)
  echo "$1: $(jq -nr --arg a "$answered" "(\$a | split(\" \")) as [\$n, \$p50] | \"\(\$n | tonumber / 5 | round) a second, p50 \(\$p50), \(($after - $before) * 10000 / (\$n | tonumber) | round) µs of the server's processor each\"")"
}
cpu() { awk '{print $14 + $15}' "/proc/$(cat "$home/n1.pid")/stat"; } # hundredths of a second

fio --name syncs --directory "$home" --rw write --bs 400 --size 4m --overwrite 1 --fdatasync 1 --output-format json |
  jq -r '.jobs[0].sync.lat_ns.percentile | "a sync after 400 bytes: p50 \(.["50.000000"] / 10000 | round / 100) ms, p99 \(.["99.000000"] / 10000 | round / 100)"'
start_three
asked 'GET /health, one connection' 1
asked 'GET /health, 256 connections' 256
