#!/usr/bin/env bash
# Breaks the rules of the queue on purpose, one place at a time, and shows which breaks no test notices.
#
#   crates/state/tests/queue_model/mutants.sh DIRECTORY [SHARD/OF] [FILE...]
#
# cargo-mutants (cargo install cargo-mutants) works on the files named (jobs/dispatch, jobs/settle, …; all when none
# is), or on one shard of what it finds, and writes what it saw into DIRECTORY. A mutant that is MISSED is either equal
# to what it replaced, or wants a test.
set -euo pipefail
directory=$(realpath "${1:?where to write}") && shift
shard=(--shard "${1:-0/1}") && shift || true
files=()
for file in "$@"; do files+=(--file "crates/state/src/$file.rs"); done
[ ${#files[@]} -gt 0 ] || files=(--exclude "crates/state/src/invariants.rs")

cd "$(dirname "$0")/../../../.."
export QUORATE_MODEL_SEEDS=${QUORATE_MODEL_SEEDS:-60}
cargo mutants --package quorate-state --output "$directory" "${files[@]}" "${shard[@]}" --sharding round-robin --no-shuffle \
    --cap-lints=true --timeout 120 --cargo-arg="--config=$PWD/.ci/optimized.toml" \
    -- --lib --test queue_model -- --include-ignored --skip over_random_commands
