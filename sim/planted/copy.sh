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
rm -rf "$copy"
mkdir -p "$copy"
git ls-files -z --cached --others --exclude-standard |
  tar --create --null --files-from=- --ignore-failed-read 2>/dev/null | tar --extract --directory "$copy"
# With fuzz, a patch whose context has changed could plant its bug in another function.
for bug in sim/planted/*.patch; do
  patch --directory "$copy" --strip=1 --fuzz=0 --silent --no-backup-if-mismatch <"$bug" ||
    { echo "$bug no longer fits" >&2; exit 1; }
done
echo "$copy"
