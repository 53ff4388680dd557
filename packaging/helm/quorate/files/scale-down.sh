# shellcheck shell=bash
# Removes the voters whose pods are about to be deleted: those of the StatefulSet NAME from the ordinal REPLICAS on.
# If there are none, it succeeds even while the cluster is down, because the upgrade or rollback may be the repair.
# It runs in the servers' image, which may be an older release, and has neither curl nor jq.
set -euo pipefail

status() { queue status --addr "$NAME-$1.$NAME-peers:8770" --timeout 5s --output plain 2>/dev/null || true; }

# Prints the ordinals that have a pod, or that a server lists as a voter.
ordinals() {
  for n in 0 1 2 3 4; do
    getent hosts "$NAME-$n.$NAME-peers" >/dev/null || continue
    echo "$n"
    status "$n" | sed -nE 's/^voters //p' | tr -s ', ' '\n' | sed -nE "s/^$NAME-([0-9]+)\$/\1/p"
  done
}

is_voting() { status "$1" | tr '\n' ' ' | grep -E " role (leader|follower) leader $NAME-" >/dev/null; }

# A server that hasn't been a voter yet would join again after its removal. Its status then mentions the setting.
is_settled() { ! status "$1" | grep -E '^role fresh|auto_join' >/dev/null; }

remove() {
  response=$(queue remove-voter "$NAME-$1" --addr "$NAME-0.$NAME-peers:8770" --wait 10s --output json) || return
  [[ $response = *'"duplicate":true'* ]] || { has_removed=true && echo "Removed $NAME-$1."; }
}

# retry PROBLEM COMMAND…
retry() {
  until "${@:2}"; do
    ((SECONDS < TIMEOUT_SECONDS)) || { echo "error: $1. No pod was changed." >&2 && exit 1; }
    sleep 1
  done
}

# A server may start to join during a round, so the last round must have found nothing to do.
has_removed=true
while $has_removed; do
  has_removed=false leaving=()
  for n in $(ordinals | sort --numeric-sort --reverse --unique); do
    ((n < REPLICAS)) || leaving+=("$n")
  done
  ((${#leaving[@]})) || break
  for ((n = 0; n < REPLICAS; n++)); do
    retry "$NAME-$n must stay, but isn't a voter in contact with a leader" is_voting "$n"
  done
  for n in "${leaving[@]}"; do
    retry "$NAME-$n is still waiting to join" is_settled "$n"
  done
  for n in "${leaving[@]}"; do
    retry "$NAME-$n couldn't be removed" remove "$n"
  done
done
echo "Found no more voters to remove."
