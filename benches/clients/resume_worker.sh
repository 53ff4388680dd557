#!/bin/sh
# The script that `queue worker` runs for `resume`: resume_worker.sh PROGRAM. See `resume_worker.py`.

queue=$1
for step in $(seq 0 19); do
  # shellcheck disable=SC2016 # The step's own shell expands them.
  value=$("$queue" step "s$step" -- sh -c 'echo "ran $QUEUE_WORK_ID $0 $QUEUE_TOKEN" >>"$NOTES"; echo "$QUEUE_TOKEN"' "$step") || exit
  echo "got $QUEUE_WORK_ID $step $QUEUE_TOKEN $value" >>"$NOTES"
  if [ "$step" = 6 ]; then
    "$queue" sleep nap 500ms || exit
  elif [ "$step" = 13 ]; then
    approval=$("$queue" wait-for approval --max 1h) || exit
    [ "$approval" = "\"$QUEUE_WORK_ID\"" ] || [ "$approval" = "$QUEUE_WORK_ID" ] || exit
  fi
done
