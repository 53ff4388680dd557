#!/usr/bin/env bash
# Runs `jepsen-like failover`. Gaps depend on the machine's noise, so if one exceeds its goal, the last release runs the same trials
# as a control. The miss passes only if the control misses that goal too, and this build's gap is at most 1.25 times the goal.
# That limit is fixed, so it can't grow from release to release. Any other miss fails, such as a failed request.
#
#   HARNESS=PATH/jepsen-like QUEUE=PATH/queue [RELEASED=PATH/queue] benches/failover_time.sh FOLDER [FLAG of `failover`]...
set -euo pipefail
mkdir -p "$1"
store=$(mktemp -d -p "$1") flags=("${@:2}") status=0
# A virtual machine's fsyncs can stall for 200 ms a few seconds after the previous cluster has ended, even after a `sync`.
trials() { sync && sleep 10 && "$HARNESS" failover "${flags[@]}" --queue-bin "$2" --store "$store/$1"; }

trials new "$QUEUE" || status=$?
[ $status = 1 ] || exit $status
[ -n "${RELEASED:-}" ] || { echo "set RELEASED to the last release's binary to compare with it" >&2; exit 1; }
echo "control: $("$RELEASED" --version)"
trials control "$RELEASED" || [ $? = 1 ]

jq -nr '
  def gaps: [.trials[] | select(.outcome.outcome == "measured") | .gap_ms] | sort;
  def gap($name): gaps | .[({median: 0.5, p99: 0.99, max: 1}[$name] * length | ceil) - 1];
  def is_sound: .load_completed_twice == 0 and (gaps | length) >= 0.9 * (.trials | length) and all(.trials[];
    .outcome.outcome != "failed" and .calls.failed == {} and (.completed_twice | not) and (.gap_after_heal_ms // 0) <= 1000);
  [inputs.rows[]] | . as [$new, $control]
  | if length == 2 then . else "a control requires a single fault and load\n" | halt_error(1) end
  | if all(is_sound) then . else "the trials or their control missed more than a gap\n" | halt_error(1) end
  | [$new.goal | to_entries[] | select(.value) | .key as $name
     | {$name, goal: (.value.secs * 1e3 + .value.nanos / 1e6), new: ($new | gap($name)), control: ($control | gap($name))}
     | select(.new > .goal)]
  | (.[] | "\(.name) gap: \(.new) ms, control \(.control) ms, goal \(.goal) ms"),
    if length > 0 and all(.control > .goal and .new <= 1.25 * .goal) then "the control explains the miss"
    else "the control does not explain the miss\n" | halt_error(1) end' "$store"/{new,control}/failover/*/*/results.json
