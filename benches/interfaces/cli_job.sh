#!/bin/sh
# The command that `queue worker` runs for each job of `cli_driver.py`.

if [ "$QUEUE_WORK_TYPE" = noop ]; then
  echo 1
  exit
fi

count=$(tr -dc 0-9)
case $QUEUE_WORK_TYPE in
steps)
  for step in $(seq "$count"); do
    "$QUEUE_BIN" step "step-$step" -- echo 1 >/dev/null || exit
  done
  echo "$count"
  ;;
parent)
  child=$(printf '{"work_type": "noop", "payload": {"text": "%078d"}}' 0)
  rows=$(yes "$child" | head -n "$count" | "$QUEUE_BIN" gather children --queue "$QUEUE_NAME" --file -) || exit
  echo "$rows" | grep -c completed
  ;;
log)
  yes "$(printf 'x%088d' 0)" | head -n "$count"
  ;;
esac
