#!/usr/bin/env bash
# Installs the packages that packaging/build has made for a target outside the checkout, and runs a job with each.
#   packaging/test/packages.sh [TARGET]
# A program for another processor runs under qemu. The empty root needs root, or a kernel that lets users make namespaces.
set -euo pipefail
cd "$(dirname "$0")/../.."
. .ci/tools
host=$(rustc --print host-tuple)
target=${1:-$host} checkout=$PWD packages=$PWD/target/packages
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
processor=${target%%-*} name=quorate-$version-$target
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"
unset "${!QUEUE_@}"
export XDG_CONFIG_HOME=$work/config

ok() { echo "ok: $1"; }
eventually() { # eventually COMMAND…
  local end=$((SECONDS + 60))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || { echo "never true: $*" >&2; exit 1; }
    sleep 0.1
  done
}
emulator=()
if [ "$processor" != "${host%%-*}" ]; then debian "qemu-$processor" qemu-user && emulator=("qemu-$processor"); fi
runs_a_job() { ${emulator[@]+"${emulator[@]}"} "$1" run -- sh -c 'echo "job $QUEUE_WORK_ID"' | grep '^job .' >/dev/null; }

(cd "$packages" && shasum --check --quiet SHA256SUMS)
tar -xzf "$packages/$name.tar.gz"
queue=$work/$name/queue
cmp "$name/LICENSE" "$checkout/LICENSE"
grep -q '^openraft \|, openraft ' "$name/THIRD-PARTY-NOTICES"
runs_a_job "$queue"
ok "the archive"

if [[ $target = *-linux-* ]]; then
  dpkg-deb --extract "$packages/quorate_$version-1_$([ "$processor" = x86_64 ] && echo amd64 || echo arm64).deb" deb
  runs_a_job deb/usr/bin/queue
  ok "the .deb, unpacked"
fi

case $target in
  *-musl) tags="*musllinux_1_2_$processor" ;;
  *-gnu) tags="manylinux_2_[0-9][0-9]_$processor" ;;
  *) tags='macosx*' ;;
esac
wheel=$(compgen -G "$packages/quorate_queue-$version-py3-none-$tags.whl")
python3 -m venv venv
if [ ${#emulator[@]} = 0 ]; then
  venv/bin/pip install --quiet --disable-pip-version-check --no-index "$wheel"
  runs_a_job venv/bin/queue
else
  venv/bin/pip install --quiet --disable-pip-version-check --no-index --platform "musllinux_1_1_$processor" --only-binary :all: \
    --target other "$wheel"
  runs_a_job other/bin/queue
fi
ok "the wheel with the program"

export QUEUE_ADDR=127.0.0.1:24610
serve=(serve --node-id n1 --data-dir data --listen 127.0.0.1:24610)
if [[ $target = *-musl && ${#emulator[@]} = 0 ]] && unshare --map-root-user true 2>/dev/null; then
  mkdir root
  cp "$queue" root
  unshare --map-root-user --root root /queue "${serve[@]}" 2>server.log &
  eventually curl -fs "$QUEUE_ADDR/ready"
  curl -fs "$QUEUE_ADDR/ready" | grep 'not checked: the memory guard' >/dev/null
  ok "the program in an empty root, where the next jobs are done"

  # As on a Mac. Without `nohup`, SIGHUP ends the worker, and its command first.
  without_proc=(unshare --map-root-user --mount sh -c 'mount -t tmpfs none /proc && exec "$@"' sh)
  for start in 'env --default-signal=HUP' nohup; do
    rm -f pid
    "$queue" add --queue "${start%% *}" >/dev/null
    # shellcheck disable=SC2086
    "${without_proc[@]}" $start "$queue" worker "${start%% *}" --drain 0s -- sh -c 'echo $$ >pid; exec sleep 60' >worker.log 2>&1 &
    worker=$!
    eventually test -s pid
    if [ "$start" = nohup ]; then
      grep -q '^SigIgn:.*[13579bdf]$' "/proc/$worker/status"
      kill -TERM $worker
    else
      kill -HUP $worker
    fi
    wait $worker
    [ ! -e "/proc/$(cat pid)" ]
  done
  ok "SIGHUP and nohup without /proc"
else
  echo "not checked: the empty root, and SIGHUP without /proc. They need a static program for this processor, and namespaces"
  ${emulator[@]+"${emulator[@]}"} "$queue" "${serve[@]}" 2>server.log &
  eventually curl -fs "$QUEUE_ADDR/ready"
fi

python3 -m venv plain
plain/bin/pip install --quiet --disable-pip-version-check --no-index "$packages/quorate_queue-$version-py3-none-any.whl"
[ ! -e plain/bin/queue ]
cmp plain/lib/*/site-packages/quorate_queue-*/licenses/LICENSE "$checkout/LICENSE"
cat >tasks.py <<'PYTHON'
import quorate
app = quorate.App()
@app.task(queue="python")
def double(n: int) -> int:
    return 2 * n
PYTHON
plain/bin/quorate worker tasks:app 2>python.log &
plain/bin/python -c 'from tasks import double; assert double.add(21).result(timeout=60) == 42'
ok "the wheel without the program"

echo '{"private": true}' >package.json
npm install --silent --no-audit --no-fund "$packages/quorate-$version.tgz"
cmp node_modules/quorate/LICENSE "$checkout/LICENSE"
${emulator[@]+"${emulator[@]}"} "$queue" worker node -- cat >/dev/null 2>&1 &
node --input-type=module -e '
  import assert from "node:assert";
  import { Client } from "quorate";
  const job = await new Client().add({ n: 42 }, { queue: "node" });
  assert.deepEqual(await job.result({ timeoutMs: 60_000 }), { n: 42 });
  process.exit(0);'
ok "the npm package"
