#!/usr/bin/env bash
# What a closed cluster costs. First the same load on an open and a closed cluster, in turns. Then on two closed clusters at the same
# time, of which one refuses 50 connections a second: the strangers need this machine's processor, too, and so they take it from both.
# Prints medians.
#
#   benches/encryption_cost.sh [ROUNDS [5]] [SECONDS [5]]
set -euo pipefail
rounds=${1:-5} seconds=${2:-5}
. "$(dirname "$0")/voters.sh"

measure() { # measure NAME
  "$queue" bench --duration "${seconds}s" --producers 64 --consumers 64 -o json 2>/dev/null |
    jq -r '[.jobs_per_second, .cpu_us_per_job | round] | @tsv' >>"$results/$1"
}

# Calls these three servers in turn: for clients with TLS and a wrong token, for peers with TLS and no certificate, and in clear.
strangers() {
  python3 - "$((seconds + 1))" "$ports" <<'PYTHON'
import contextlib, socket, ssl, sys, time

tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
request = b"GET /status HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer 0123456789abcdef\r\nConnection: close\r\n\r\n"
begun = time.monotonic()
for number in range(50 * int(sys.argv[1])):
    time.sleep(max(0, begun + number / 50 - time.monotonic()))
    kind, port = number % 4, int(sys.argv[2]) + 1 + number % 3
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port + kind // 2 * 50), timeout=1) as plain:
        with tls.wrap_socket(plain) if kind % 2 else plain as connection:
            connection.sendall(request)
            assert b" 200 " not in connection.recv(100), "a stranger got in"
PYTHON
}

results=$home
"$queue" keygen --cluster "$results/key" >/dev/null

run() ( # run NAME PORTS [OTHER]: measures a new cluster; with the name of another run, at the same time as that
  ports=$2 home=$(mktemp -d)
  trap 'stop; rm -rf "$home"' EXIT
  [ "$1" = open ] || export QUEUE_CLUSTER_KEY_FILE=$results/key
  start_three
  if [ "$1" != open ]; then
    seconds_until sh -c "'$queue' token create bench --scope admin >'$home/token'" >/dev/null
    export QUEUE_ACCESS_TOKEN_FILE=$home/token
  fi
  touch "$results/$1.ready"
  seconds_until test -e "$results/${3:-$1}.ready" >/dev/null
  if [ "$1" = strangers ]; then strangers & calling=$!; fi
  measure "$1"
  if [ "$1" = strangers ]; then wait "$calling"; fi
)

for _ in $(seq "$rounds"); do
  run open 21000
  run closed 21000
  run beside 21000 strangers &
  run strangers 22000 beside
  wait $!
  rm "$results"/*.ready
done

median() { cut -f "$2" "$results/$1" | sort -n | sed -n "$(((rounds + 1) / 2))p"; }
printf '%-10s %8s %10s   jobs/s of all rounds\n' '' jobs/s 'µs a job'
for kind in open closed beside strangers; do
  printf '%-10s %8s %9s   %s\n' $kind "$(median $kind 1)" "$(median $kind 2)" "$(cut -f 1 "$results/$kind" | tr '\n' ' ')"
done
