#!/usr/bin/env bash
# The same Go program on Quorate, River and Asynq, in turns. Its worker has 256 slots and an empty handler. It measures the time
# from an add to its handler, and then the jobs per second of 256 callers with single adds, and of 16 callers with batches of 100.
#
#   QUEUE=PATH benches/go/throughput_comparison.sh [ROUNDS [3]]
#
# River and Asynq poll as often as is reasonable. It requires Go, and installs PostgreSQL and Redis from conda-forge, with micromamba.
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/tools
conda databases postgresql redis-server
PATH=$tools/databases/bin:$PATH home=$(mktemp -d)
stop() { jobs -rp | xargs --no-run-if-empty kill -INT && wait && rm -rf "${home:?}"/data*; }
trap 'stop; rm -rf "$home"' EXIT
go -C benches/go build -o "$home/compare"
postgres --version && redis-server --version
# PostgreSQL refuses to run as root.
as_user=() && [ "$(id -u)" != 0 ] || as_user=(unshare --user --map-user 1)

# Each of these starts a system, and sets its address.
quorate() {
  local n join=(--join "127.0.0.1:21611,127.0.0.1:21612,127.0.0.1:21613")
  [ "$1" = 3 ] || join=()
  for n in $(seq "$1"); do
    "$QUEUE" serve --node-id "n$n" --data-dir "$home/data$n" --listen "127.0.0.1:2160$n" --peer-listen "127.0.0.1:2161$n" \
      --bootstrap-expect "$1" "${join[@]}" &
  done
  address=$(seq --separator , --format 127.0.0.1:2160%g "$1")
}
river() {
  local n standby=
  "${as_user[@]}" initdb --username bench "$home/data1"
  [ "$1" = 1 ] || { standby='*' && cp -a "$home/data"{1,2} && touch "$home/data2/standby.signal"; }
  for n in $(seq "$1"); do
    "${as_user[@]}" postgres -D "$home/data$n" -p "2160$n" -k '' -h 127.0.0.1 --shared_buffers=512MB \
      --synchronous_standby_names="$standby" --primary_conninfo='host=127.0.0.1 port=21601 user=bench' &
  done
  address=postgres://bench@127.0.0.1:21601/postgres
}
asynq() {
  mkdir "$home/data"
  redis-server --bind 127.0.0.1 --port 21601 --dir "$home/data" --appendonly "$1" --appendfsync always &
  address=127.0.0.1:21601
}

for _ in $(seq "${1:-3}"); do
  for system in "quorate "{3,1}" servers" "river "{2,1}" servers" "asynq "{yes,no}" fsync"; do
    $system >"$home/log" 2>&1
    sleep 7
    printf '%s: ' "$system"
    timeout 120 "$home/compare" "${system%% *}" "$address"
    stop
  done
done
