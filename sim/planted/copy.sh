#!/usr/bin/env bash
# A copy of this tree with bugs in it, each asleep until MUTANT (of the server) or JEPSEN_LIKE_MUTANT (of the harness)
# names it. Prints where the copy is. There, `cargo run -- --mutants all` in sim/ and `cargo run -p jepsen-like -- mutants`
# show what catches each.
#
# Every *.patch beside this script is one bug, or a few that share their place. When one no longer fits, its lines have
# changed: plant the bug anew in the copy, and write the patch with `diff -u`.
set -euo pipefail
cd "$(dirname "$0")/../.."
copy=${CARGO_TARGET_DIR:-$PWD/target}/planted
.ci/snapshot "$copy" sim/planted/*.patch
echo "$copy"
