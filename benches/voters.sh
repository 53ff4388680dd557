# Voters on this machine for the benchmarks that are shell scripts, which source this: builds `queue` unless QUEUE is its
# path, and stops what it has started when the script ends.
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
queue=${QUEUE:-}
if [ -z "$queue" ]; then
  cargo build --profile dist --locked --manifest-path "$root/Cargo.toml" -p quorate
  target=$(cargo metadata --format-version 1 --no-deps --manifest-path "$root/Cargo.toml" | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
  queue=$target/dist/queue
fi

home=$(mktemp -d)
# Voter N listens on this port + N, and for its peers on this port + 50 + N.
ports=${BENCH_PORT:-21000}
trap 'stop; rm -rf "$home"' EXIT
stop() { for voter in "$home"/*.pid; do [ ! -e "$voter" ] || end "$(basename "$voter" .pid | tr -d n)"; done; }
peer() { echo "127.0.0.1:$((ports + 50 + $1))"; }
leader_url() { url "$("$queue" leader -o plain | tr -d n)"; }
url() { echo "http://127.0.0.1:$((ports + $1))"; }

start() { # start N
  "$queue" serve --node-id "n$1" --data-dir "$home/n$1" --listen "127.0.0.1:$((ports + $1))" \
    --peer-listen "$(peer "$1")" --bootstrap-expect 3 \
    --join "$(peer 1),$(peer 2),$(peer 3)" \
    2>>"$home/n$1.log" &
  echo $! >"$home/n$1.pid"
  disown
}

end() { # end N, as a power cut would
  kill -9 "$(cat "$home/n$1.pid")"
  tail --sleep-interval=0.05 --pid="$(cat "$home/n$1.pid")" -f /dev/null
}

seconds_until() { # seconds_until COMMAND…: how long it takes until that succeeds, ten minutes at the most
  local begun=$EPOCHREALTIME
  until "$@" >/dev/null 2>&1; do
    [ "${EPOCHREALTIME%.*}" -lt $((${begun%.*} + 600)) ] || { echo "no $*: see $home" >&2; trap stop EXIT; exit 1; }
    sleep 0.02
  done
  jq -n "($EPOCHREALTIME - $begun) * 100 | round / 100"
}

is_ready() { curl -sf "$(url "$1")/ready"; }

start_three() {
  for voter in 1 2 3; do start "$voter"; done
  for voter in 1 2 3; do seconds_until is_ready "$voter" >/dev/null; done
  QUEUE_ADDR=$(url 1),$(url 2),$(url 3)
  export QUEUE_ADDR
}

# Clients use their first address, and a request costs more through a follower.
leader_first() {
  local leader voter
  leader=$(leader_url)
  QUEUE_ADDR=$leader
  for voter in 1 2 3; do [ "$(url $voter)" = "$leader" ] || QUEUE_ADDR+=,$(url $voter); done
}

memory() { # the most that one voter has resident, MB
  for voter in 1 2 3; do awk '/VmRSS/ {print int($2 / 1024)}' "/proc/$(cat "$home/n$voter.pid")/status"; done | sort -n | tail -1
}

one_caller() { # one_caller QUEUE: ms until an add and a completion are answered, medians, and µs of processor a job
  "$queue" bench --producers 1 --consumers 1 --duration 5s --queue "$1" -o json 2>/dev/null |
    jq -r '[.latency_us.add.p50 / 10, .latency_us.complete.p50 / 10 | round / 100] + [.cpu_us_per_job | round] | @tsv'
}
