#!/usr/bin/env bash
# `queue worker --post` with 64 slots, three voters, and the receiver of docs/webhooks.md, which verifies each request: the jobs a
# second, and the attempts that it costs when the receiver is killed under load and stays down. Each job has one attempt, so a
# counted attempt is a failed job. Needs `pip install fastapi 'uvicorn[standard]' standardwebhooks`; PYTHON names that Python.
#
#   benches/webhook_throughput.sh [JOBS [50000]] [SECONDS DOWN [60]]
set -euo pipefail
jobs=${1:-50000} down=${2:-60} slots=64
. "$(dirname "$0")/voters.sh"
port=$((ports + 200))

# Their files are named like those of voters, so that `end` and `stop` end them, too.
receive() {
  WEBHOOK_SECRET_FILE=$home/key "${PYTHON:-python3}" -m uvicorn receiver:app --app-dir "$root/examples/webhook" --port $port \
    --log-level warning &
  echo $! >"$home/n4.pid"
  disown
  seconds_until curl -s "http://127.0.0.1:$port" >/dev/null
}

fill() { # fill: adds the jobs to the paused queue, and resumes it
  "$queue" pause mail >/dev/null
  jq -nc --argjson jobs "$jobs" 'range($jobs) | {queue: "mail", payload: {to: "user-\(.)@example.org"}}' >"$home/jobs.ndjson"
  "$queue" add --file "$home/jobs.ndjson" --import-id "$1" >/dev/null
  "$queue" resume mail >/dev/null
}

said() { grep -c "$1" "$home/worker.log" || true; }
has_said() { [ "$(said "$1")" -ge "$2" ] || { sleep 0.1 && false; }; }
ended='^job .* \(completed\|failed\)'

"${PYTHON:-python3}" -c 'import fastapi, standardwebhooks, uvicorn'
echo "whsec_$(head -c 32 /dev/urandom | base64)" >"$home/key"
start_three
leader_first
receive
"$queue" set-queue mail --max-attempts 1 >/dev/null
"$queue" worker mail --slots $slots --post "http://127.0.0.1:$port/jobs" --post-secret-file "$home/key" 2>"$home/worker.log" &
echo $! >"$home/n5.pid"
disown

fill first
took=$(seconds_until has_said "$ended" "$jobs")
echo "$jobs jobs with $slots slots in $took s: $(jq -n "$jobs / $took | round") jobs a second, $("$queue" count --state failed) failed"

fill second
seconds_until has_said "$ended" $((jobs + jobs / 10)) >/dev/null
end 4
sleep "$down"
failed=$("$queue" count --state failed)
echo "the receiver was down for $down s: $failed attempts counted, $(said ' released$') jobs given back uncounted," \
  "$("$queue" count --state pending,scheduled) jobs wait"
completed=$(said ' completed$')
receive
echo "the next job was completed $(seconds_until has_said ' completed$' $((completed + 1))) s after its return"
seconds_until has_said "$ended" $((2 * jobs)) >/dev/null
echo "in the end: $(said ' completed$') completed, $("$queue" count --state failed) failed"
[ "$("$queue" count --state failed)" -le $slots ] || { echo "more attempts than requests under way" >&2; exit 1; }
