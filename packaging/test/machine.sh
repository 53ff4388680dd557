#!/usr/bin/env bash
# Small Debian machines with systemd, for trying the package as an operator would. Everything stays below DIR. Run as root.
#   machine.sh base DIR                 installs a fresh Debian once (a minute)
#   machine.sh boot DIR NAME NETNS      boots a copy of it in that network namespace
#   machine.sh run DIR NAME COMMAND...  runs a command there
#   machine.sh stop DIR NAME            stops it and deletes its copy
# Needs debootstrap and systemd-container.
set -euo pipefail
what=$1 dir=$(realpath -m "$2") name=${3:-}
case $what in
  base)
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Codename: bookworm' 'Created-By: Packages' | head -n 1)
    mkdir -p "$dir"
    rm -rf "$dir/base" "$dir/base.new"
    debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,iproute2,curl,jq,adduser,ca-certificates,sudo,openssh-server \
      bookworm "$dir/base.new" "${mirror:-http://deb.debian.org/debian}" >"$dir/base.log"
    # apt would read its lists at each call, and the package needs nothing from them.
    rm -f "$dir"/base.new/var/lib/apt/lists/*_* "$dir"/base.new/var/cache/apt/archives/*.deb
    mv "$dir/base.new" "$dir/base" ;;
  boot)
    cp -a --reflink=auto "$dir/base" "$dir/$name"
    echo "$name" >"$dir/$name/etc/hostname"
    # Each machine gets control groups of its own. In shared ones, a service that stops on one machine can't start on the next.
    while IFS=: read -r _ controllers path; do
      case $controllers in
        name=systemd) top=/sys/fs/cgroup/systemd ;;
        "") top=/sys/fs/cgroup/unified; [ -d $top ] || top=/sys/fs/cgroup ;;
        *) continue ;;
      esac
      echo "$top$path/quorate-$$"
    done </proc/$$/cgroup >"$dir/$name.groups"
    while read -r group; do mkdir "$group"; echo $$ >"$group/cgroup.procs"; done <"$dir/$name.groups"
    # systemd-nspawn needs /run to be a tmpfs, so it gets one in a mount namespace.
    export root=$dir/$name
    setsid nsenter "--net=/run/netns/$4" unshare -m --propagation private bash -c 'mount -t tmpfs tmpfs /run; mkdir /run/systemd
      exec systemd-nspawn --quiet --register=no --keep-unit --console=read-only -D "$root" -b' </dev/null >"$dir/$name.log" 2>&1 &
    echo $! >"$dir/$name.pid"
    for _ in $(seq 300); do
      "$0" run "$dir" "$name" systemctl is-system-running 2>/dev/null | grep -qE 'running|degraded' && exit
      sleep 0.2
    done
    echo "$name doesn't start: see $dir/$name.log"; exit 1 ;;
  run)
    init=$(pgrep -P "$(cat "$dir/$name.pid")")
    exec nsenter -t "$init" -m -u -i -n -p -r -w env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 "${@:4}" ;;
  stop)
    kill -KILL "$(pgrep -P "$(cat "$dir/$name.pid")")" || true
    tail --pid="$(cat "$dir/$name.pid")" -f /dev/null
    xargs -I GROUP find GROUP -depth -type d -delete <"$dir/$name.groups" || true
    rm -rf "${dir:?}/$name" "$dir/$name".{pid,log,groups} ;;
esac
