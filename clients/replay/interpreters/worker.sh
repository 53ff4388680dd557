#!/usr/bin/env bash
# Runs a program under `queue worker`. The file ID.nodes has a line per node, because parsing JSON would cost a process.
# A node prints its value. Exit codes from 20 to 99 are the errors of steps, and 7 is a child's.

if [ "${1:-}" = execute ]; then
  exec 3<>"/dev/tcp/127.0.0.1/$STEP_PORT"
  echo "$QUEUE_WORK_ID $QUEUE_TOKEN $2" >&3
  read -r outcome <&3
  [[ $outcome != error-* ]] || exit "${outcome#*-}"
  printf %s "$outcome"
  exit
fi

log() { echo "$QUEUE_TOKEN $*" >>"$QUEUE_WORK_ID"; }
is_first() { [[ $(<"$QUEUE_WORK_ID") != *"$1"* ]]; }
is_failure() { (($1 == 7 || ($1 >= 20 && $1 < 100))); }

call() {
  local value code
  log call "$2"
  value=$(queue "$@")
  code=$?
  case $1:$code in
    step:0) ;;
    step:*) log outcome "$2" "error-$code" && return $code ;;
    sleep:0) value=slept ;;
    receive:10) value="timeout" ;;
    *:0) [[ $value =~ message-[0-9]+ ]] && value=${BASH_REMATCH[0]} ;;
    *) return $code ;;
  esac
  log outcome "$2" "$value"
  printf %s "$value"
}

# gather NAME SIZE allows|raises FLAG…
gather() {
  local items='' index rows code value=''
  log call "$1"
  for ((index = 0; index < $2; index++)); do
    items+="{\"payload\": \"$QUEUE_WORK_ID $QUEUE_RESTARTS/$1/$index\"}"$'\n'
  done
  rows=$(queue gather "$1" --queue "$CHILD_QUEUE" --file - "${@:4}" <<<"$items")
  code=$?
  case $code:$3 in
    10:*) value="timeout" ;;
    7:raises) [[ $rows =~ error-[0-9]+ ]]; log outcome "$1" "${BASH_REMATCH[0]}" && return 7 ;;
    [07]:*) while [[ $rows =~ ((value|error)-[0-9]+)(.*) ]]; do value+=${value:++}${BASH_REMATCH[1]} rows=${BASH_REMATCH[3]}; done ;;
    *) return $code ;;
  esac
  log outcome "$1" "${value:=empty}"
  printf %s "$value"
}

evaluate() {
  local value code=0 child other
  # shellcheck disable=SC2086
  set -- ${nodes[$1]}
  case $1 in
    deploy)
      value=$(grep -c ' begin ' "$QUEUE_WORK_ID")
      if (($4 <= value && value < $5)); then log deployed && evaluate "$3"; else evaluate "$2"; fi
      ;;
    sequence) for child in "${@:2}"; do evaluate "$child" || return; done ;;
    if)
      value=$(evaluate "$2") || return
      if [[ $value = *[02468] ]]; then evaluate "$3"; else evaluate "$4"; fi
      ;;
    try)
      value=$(evaluate "$2") || code=$?
      if is_failure $code; then
        value=$(evaluate "$3") || return
        [ "${4:-}" = rethrows ] || code=0
      fi
      printf %s "$value"
      return $code
      ;;
    all)
      other=$QUEUE_WORK_ID.$QUEUE_TOKEN.$2
      evaluate "$2" >"$other" &
      value=$(evaluate "$3") || code=$?
      wait $! || return
      printf %s "$(<"$other")$value"
      return $code
      ;;
    removed) if is_first "call removed"; then evaluate "$2" >/dev/null; fi ;;
    glitch) if is_first "end glitch"; then log end glitch && return 1; fi ;;
    restart)
      value=$(queue checkpoint) || return
      [ "$value" != 7 ] || return 0
      log end restart && queue continue-as-new --state 7
      ;;
    step) call "$@" -- "$BASH" "$0" execute "$2" ;;
    gather) gather "${@:2}" ;;
    *) call "$@" ;;
  esac
}

queue changed removed || exit
mapfile -t nodes <"$QUEUE_WORK_ID.nodes"
log begin "${QUEUE_RESTARTS:-0}" "$QUEUE_ATTEMPT"
result=$(evaluate 0)
code=$?
if [ $code = 0 ]; then
  log end completed "$result"
  echo "\"$result\""
elif is_failure $code; then
  log end failed "error-$code"
fi
exit $code
