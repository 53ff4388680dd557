#!/usr/bin/env bash
# Builds the image's last stage on a root file system from debootstrap, and uses it. Requires root, podman, runc and debootstrap.
#
#   packaging/test/container.sh QUEUE    QUEUE is the program for the image
set -euo pipefail
cd "$(dirname "$0")/.."
work=$(mktemp -d)
podman() { command podman --root "$work/root" --runroot "$work/run" --storage-driver vfs --runtime runc --cgroup-manager cgroupfs "$@"; }
trap 'podman rm --all --force --time 0 >/dev/null; rm -rf "$work"' EXIT

debootstrap --variant=minbase --include=ca-certificates bookworm "$work/base" >/dev/null
tar -C "$work/base" -c . | podman import --quiet - localhost/base
architecture=$(dpkg --print-architecture)
install -Ds "$1" "$work/build/programs/$architecture/queue"
install -D entrypoint "$work/build/programs/entrypoint"
install -D ../LICENSE "$work/build/licences/LICENSE"
# The base has the packages already, so the build needs no network.
sed -n '/^FROM .*debian/,$p' Containerfile | sed 's|^FROM .*|FROM localhost/base|; /^RUN apt-get/d; s|--from=build /||; s| /programs/| programs/|' |
  podman build --quiet --format docker --isolation chroot --build-arg TARGETARCH="$architecture" --tag quorate --file - "$work/build"

# Each container has only a loopback interface.
run() { podman run --ulimit "nofile=$(ulimit -Hn)" --ulimit nproc=1024 --network none --user 4711 --read-only --volume data:/var/lib/quorate "$@"; }
inside() { podman exec server queue --addr 127.0.0.2:9000 --timeout 30s "$@"; }
start() {
  run --detach --replace --name server --env QUEUE_LISTEN=0.0.0.0:9000 quorate
  for _ in $(seq 60); do podman healthcheck run server >/dev/null && return || sleep 0.5; done
  podman logs server && return 1
}

start
inside add --id first --payload 7
inside worker default --burst -- cat
podman stop server
start
[ "$(inside get first --output json | jq -c '[.state, .result]')" = '["completed",7]' ]
podman stop server

{ run --rm quorate serve --log-format json 2>&1 || true; } | grep -- --insecure
{ run --rm --env QUEUE_INSECURE=false quorate 2>&1 || true; } | grep -- --insecure
run --rm quorate serve --insecure --log-format json --print-config | grep -E '^listen .*0.0.0.0:8770'
run --rm quorate serve --listen 0.0.0.0:9000 --peer-advertise n1:9001 --insecure --gossip off --print-config | grep -E '^peer_listen .*0.0.0.0:9001'
