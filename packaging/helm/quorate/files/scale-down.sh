# shellcheck shell=bash
# Removes the voters whose pods are about to be deleted: those of the StatefulSet NAME from the ordinal REPLICAS on.
# It fails unless a server names the voters. If none of them must go, it needs no leader, because a rollback may be the repair.
# It runs in the servers' image, which may be an older release, and has neither curl nor jq.
set -euo pipefail

status() { queue status --addr "$NAME-$1.$NAME-peers:8770" --timeout 5s --output plain 2>/dev/null || true; }

resolves() { getent hosts "$1" >/dev/null; }

# DNS works, but there is no Service. Argo CD runs the hook before the first installation, too.
is_absent() { resolves kubernetes.default && ! resolves "$NAME" && sleep 2 && ! resolves "$NAME" && resolves kubernetes.default; }

# Sets `leaving` to the ordinals from REPLICAS on that have a pod, or that a server lists as a voter.
find_leaving() {
  local n pods="" voters=""
  for n in 0 1 2 3 4; do
    resolves "$NAME-$n.$NAME-peers" || continue
    pods+=" $n"
    voters+=" $(status "$n" | sed -n 's/^voters //p' | tr -s ', ' '\n' | sed -nE "s/^$NAME-([0-9]+)\$/\1/p")"
  done
  leaving=()
  for n in $(tr ' ' '\n' <<<"$pods $voters" | grep . | sort --numeric-sort --reverse --unique); do
    ((n < REPLICAS)) || leaving+=("$n")
  done
  [[ $voters = *[0-9]* ]] || { [ -z "$pods" ] && is_absent; }
}

is_voting() { status "$1" | tr '\n' ' ' | grep -E " role (leader|follower) leader $NAME-" >/dev/null; }

# A server that hasn't been a voter yet would join again after its removal. Its status then mentions the setting.
# A server that misses three calls is down, and needs ten seconds to join after it has started.
is_settled() {
  for _ in 1 2 3; do
    response=$(status "$1")
    [ -z "$response" ] || break
  done
  ! grep -E '^role fresh|auto_join' <<<"$response" >/dev/null
}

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
  has_removed=false
  retry "no server names the voters. If this change doesn't lower replicas, skip this hook: use Helm's --no-hooks, or a selective sync in Argo CD" find_leaving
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
