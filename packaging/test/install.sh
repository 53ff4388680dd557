#!/usr/bin/env bash
# Follows the manual on small Debian machines with systemd: from the package to a cluster that does a job, then every other block
# with `sudo`. Then forgets each step of the set-up once, and upgrades a machine with an older package. Prints what an operator sees.
# tests/manual checks that no block is left out. Run as root.
#   packaging/test/install.sh PROGRAM [FOLDER [OLD.deb]]
# The folder keeps the fresh Debian for the next time. Without OLD.deb, the older package is made of the new one.
set -euo pipefail
program=$(realpath "$1") dir=$(realpath -m "${2:-${TMPDIR:-/tmp}/quorate-machines}")
older=${3:+$(realpath "$3")}
cd "$(dirname "$0")/../.."
machine=packaging/test/machine.sh
declare -A address=([n1]=10.0.0.1 [n2]=10.0.0.2 [n3]=10.0.0.3 [n4]=10.0.0.4) # n4 is a client at first.
lan=quorate-$$

missing=()
for package in debootstrap:debootstrap systemd-nspawn:systemd-container ip:iproute2 iptables:iptables tcpdump:tcpdump \
  ssh-keygen:openssh-client; do
  command -v "${package%:*}" >/dev/null || missing+=("${package#*:}")
done
[ "${#missing[@]}" = 0 ] || apt-get install -qy "${missing[@]}" >/dev/null

cleanup() {
  [ -z "${dump:-}" ] || kill "$dump"
  for name in n1 n2 n3 n4; do
    [ ! -e "$dir/$name.pid" ] || $machine stop "$dir" $name
    ip netns delete "$lan-$name" 2>/dev/null || true
  done
  ip netns delete "$lan" 2>/dev/null || true
}
trap cleanup EXIT

# The machines share a network that ends with them.
[ -x "$dir/base/usr/sbin/sshd" ] || $machine base "$dir"
rm -f "$dir"/quorate_*.deb
export DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1 # Quickly.
packaging/debian/build "$program" "$dir" >/dev/null
ip netns add "$lan"
ip -n "$lan" link add name lan type bridge
ip -n "$lan" link set lan up
for name in n1 n2 n3 n4; do
  ip netns add "$lan-$name"
  ip -n "$lan" link add name $name type veth peer name eth0 netns "$lan-$name"
  ip -n "$lan" link set dev $name up master lan
  ip -n "$lan-$name" address add "${address[$name]}/24" dev eth0
  ip -n "$lan-$name" link set eth0 up
  ip -n "$lan-$name" link set lo up
done

# The manual's commands run as the user `ann`, who may use sudo, and ssh between the machines.
rm -f "$dir"/ssh-key*
ssh-keygen -q -t ed25519 -N '' -f "$dir/ssh-key"
for name in n1 n2 n3 n4; do
  $machine boot "$dir" $name "$lan-$name"
  echo "127.0.1.1 $name" >>"$dir/$name/etc/hosts"
  echo 'ann ALL=(ALL) NOPASSWD: ALL' >"$dir/$name/etc/sudoers.d/ann"
  echo 'StrictHostKeyChecking accept-new' >>"$dir/$name/etc/ssh/ssh_config"
  install -D -m 600 "$dir/ssh-key" "$dir/$name/etc/skel/.ssh/id_ed25519"
  cp "$dir/ssh-key.pub" "$dir/$name/etc/skel/.ssh/authorized_keys"
  $machine run "$dir" $name useradd --create-home --shell /bin/bash ann
  ln "$dir"/quorate_*.deb "$dir/$name/root/"
  ln "$dir"/quorate_*.deb "$dir/$name/home/ann/"
done
# Runs a command on a machine and shows it with its output, which stays in `said`.
on() {
  printf '\n%s# %s\n' "$1" "$2"
  said=$($machine run "$dir" "$1" bash -c "cd; $2" 2>&1 </dev/null) && code=0 || code=$?
  [ -z "$said" ] || printf '%s\n' "$said"
}
fail() {
  for name in n1 n2 n3 n4; do on $name "journalctl -u quorate -o cat | tail -n 15"; done
  echo "FAILED: $*"; exit 1
}
says() { grep -qF -- "$1" <<<"$said" || fail "this should say: $1"; }
works() { [ "$code" = 0 ] || fail "this should work, and ended with $code"; }
fails() { [ "$code" != 0 ] || fail "this should fail"; }
eventually() {
  for _ in $(seq 100); do
    said=$($machine run "$dir" "$1" bash -c "$2" 2>&1) && grep -qF -- "$3" <<<"$said" && return
    sleep 0.2
  done
  printf '%s# %s\n%s\n' "$1" "$2" "$said"
  fail "this should say: $3"
}
section() { printf '\n\n== %s (%s s)\n' "$1" "$SECONDS"; }

# The first block of a page that has these words.
block() {
  awk -v words="$2" '/^ *```/ { if (inside && index(text, words)) { printf "%s", text; exit }
                                inside = !inside; text = ""; indent = index($0, "`"); next }
                     inside { text = text substr($0, indent) "\n" }' "$1"
}
cluster() { block docs/cluster.md "$1"; }
security() { block docs/security.md "$1"; }
recover() { block docs/recover.md "$1"; }
upgrade() { block docs/upgrade.md "$1"; }
troubleshooting() { block docs/troubleshooting.md "$1"; }
metrics() { block docs/metrics.md "$1"; }
packaging() { block packaging/README.md "$1"; }
# Runs commands as `ann`, like `on`, for ten minutes at most. They end at the first that fails.
try() {
  [ -n "$2" ] || fail "the manual has no such block"
  printf '\n%s$ %s\n' "$1" "$2"
  said=$($machine run "$dir" "$1" timeout 600 runuser -u ann -- bash -eo pipefail -c "cd; $2" 2>&1 </dev/null) && code=0 || code=$?
  [ -z "$said" ] || printf '%s\n' "$said"
}
# Runs commands that must work on each of these machines, one after the other.
follow() { for name in $1; do try "$name" "$2"; works; done; }
# Adds a block to a machine's settings.
set_on() { [ -n "$2" ] || fail "the manual has no such block"; echo "$2" >>"$dir/$1/etc/quorate/config.toml"; }
# copy FILE FROM TO…
copy() { for name in "${@:3}"; do cp -p "$dir/$2$1" "$dir/$name$1"; done; }
ready() { for name; do eventually "$name" "curl -s -w ' %{http_code} ' 127.0.0.1:8770/ready" " 200 "; done; }
purge() { for name; do $machine run "$dir" "$name" bash -c "apt purge -qqy quorate; rm -rf /etc/quorate /var/lib/quorate" >/dev/null 2>&1; done; }
install=$(cluster 'apt install') first=$(cluster 'servers ask for it')
setup=${first%%$'\n'*}

section "three servers"
for name in n1 n2 n3 n4; do follow $name "$install"; says "sudo queue setup"; done
ip netns exec "$lan" tcpdump -i any -U -w "$dir/wire" 2>"$dir/tcpdump.log" &
dump=$!
follow n1 "$first"; says "on the other servers"; key=${said##*$'\n'}
follow n2 "echo '$key' | $setup"
follow n3 "$(cluster 'ssh 10.0.0.1')"; says "ready"
follow n2 "$(cluster 'token create app')"; token=$said
work=$(cluster 'queue worker' | sed "s/q1_…/$token/")
settings=${work%%$'\n'*}
follow n4 "$work >/dev/null 2>&1 & until queue list --state completed | grep .; do sleep 0.2; done; kill \$!"; job=${said##*$'\n'}
kill "$dump"; wait "$dump" || true; dump=
section "what was on the wire"
for secret in '"ann"' "${token##*_}" "$job" "$key"; do
  grep -qaF -- "$secret" "$dir/wire" && fail "this was sent unencrypted: $secret"
done
for port in 8770 8771; do
  packets=$(tcpdump -r "$dir/wire" -n "port $port" 2>/dev/null | wc -l)
  echo "port $port: $packets packets, and none has the payload, the token, the id of the job or the key"
  [ "$packets" -gt 50 ] || fail "too few packets were looked at"
done
on n4 "curl -s -m 5 http://10.0.0.1:8770/work/status"; says "This cluster is closed"
on n3 "sudo queue status"; works; says "voters n1,n2,n3"
on n2 "sudo queue run -- echo done"; works; says "done"
on n1 "stat -c '%U:%G %a %n' /etc/quorate/*; journalctl -u quorate -o cat | grep -E 'WARN|ERROR'"
on n1 "systemd-analyze security --offline=true /usr/lib/systemd/system/quorate.service | tail -n 1"
on n1 "systemctl reload quorate"; works
eventually n1 "journalctl -u quorate -o cat | tail -n 5" cluster_key_file
on n1 "$setup"; works
ready n1

section "certificates, tokens and the audit"
follow n1 "$(security 'queue ca')"; copy /home/ann/cluster.pem n1 n4
follow n4 "$settings; $(security 'curl --cacert')"; says completed
follow n1 "$(metrics 'token create prometheus'); cmp cluster.pem quorate-ca.pem"
follow n1 "$(security 'token create mailer --scope')"
follow n1 "$(security 'token create mailer-2')"
follow n1 "$(security 'mv mailer.new mailer.token  ')"
follow n1 "$(security 'token revoke mailer')"
try n1 "$(security 'queue audit' | sed 's/queue events/timeout 3 &/')"; says mailer-2; [ "$code" = 124 ] || fail "the events should go on"
copy /home/ann/mailer.token n1 n4
mailer="export QUEUE_ADDR=10.0.0.1:8770,10.0.0.2:8770,10.0.0.3:8770 QUEUE_ACCESS_TOKEN_FILE=mailer.token"
follow n4 "$mailer; queue add --queue mail --id letter"
has_letter() { follow n4 "$mailer; queue get letter"; says pending; }

section "an upgrade with a way back"
follow n1 "$(upgrade 'queue backup')"
set_on n1 "$(upgrade 'hold_upgrade = true')"
# The installed package passes for an earlier one.
sed -i '/^Package: quorate$/,/^$/s/^Version: .*/Version: 0.0.1-1/' "$dir"/n[123]/var/lib/dpkg/status
for name in n1 n2 n3; do
  on $name "systemctl show -P MainPID quorate"; before=$said
  follow "$name" "$(upgrade 'sudo queue can-stop' | sed "s/n1/$name/")"; says yes
  follow "$name" "$(upgrade 'apt install')"
  on "$name" "systemctl show -P MainPID quorate"; [ "$said" != "$before" ] || fail "the server should have been restarted"
done
follow n1 "$(upgrade 'sed -i')"
eventually n1 "journalctl -u quorate -o cat | tail -n 3" hold_upgrade
has_letter

section "the key is changed"
keys_loaded() {
  for name in n1 n2 n3; do eventually "$name" "journalctl -u quorate -o cat | grep -c 'loaded the changed cluster key'" "$1"; done
}
follow n1 "$(security 'keygen --cluster /etc/quorate/new.key')"; copy /etc/quorate/new.key n1 n2 n3
follow "n1 n2 n3" "$(security 'cat old.key new.key')"; keys_loaded 1
follow "n1 n2 n3" "$(security 'cat new.key old.key')"; keys_loaded 2
follow n4 "$mailer; $(security 'token repin')"
follow "n1 n2 n3" "$(security 'rm old.key new.key')"; keys_loaded 3
has_letter

section "a reboot"
follow n2 "$(cluster 'can-stop' | sed 's/reboot/systemctl restart quorate/')"; says yes
ready n2

# tests/manual causes a real rollback. Here n2 has the same jobs as the others, so none is added.
section "a server's jobs are saved, and it is replaced"
follow n2 "$(recover 'node fenced.backup')"
follow n2 "$(recover 'spare.key')"
follow n2 "$(recover 'node.damaged')"
eventually n1 "$(recover 'replace-voter') && echo replaced" replaced
ready n2
follow n2 "$(recover '--slurpfile'); grep -q letter fenced.ndjson; [ ! -s missing.ndjson ]"
follow n2 "$(recover '--file missing')"

section "most servers lost their data"
has_letter
follow "n2 n3" "sudo systemctl stop quorate"
follow n1 "$(recover '--stale')"
follow "n1 n2 n3" "$(recover 'node.old')"
follow n1 "$(recover 'restore last.backup')"
follow "n2 n3" "sudo systemctl start quorate"
follow n1 "$(recover 'add-voter n2')"
ready n2 n3; has_letter

section "everything but a backup is lost"
follow n1 "$(recover 'backup last.backup')"
follow n1 "$(recover '--verify')"
purge n1 n2 n3
follow "n1 n2 n3" "$install"
follow n1 "$setup"
follow n2 "$(cluster 'ssh 10.0.0.1')"
follow n3 "$(cluster 'ssh 10.0.0.1')"
follow "n1 n2 n3" "$(recover 'node.old')"
follow n1 "$(recover 'restore last.backup')"
follow "n2 n3" "sudo systemctl start quorate"
follow n1 "$(recover 'add-voter n2')"
follow n1 "$(recover 'queue ca')"; copy /home/ann/cluster.pem n1 n4
follow n4 "$mailer; $(recover 'token repin')"
has_letter

section "a server is added, one is stolen, and one is removed"
mkdir -p "$dir/n4/etc/quorate"; copy /etc/quorate/cluster.key n1 n4
set_on n4 "$(cluster 'data_dir =')"
follow n4 "sudo chown root:quorate /etc/quorate/cluster.key; sudo systemctl enable --now quorate"
follow n1 "$(cluster 'add-voter n4')"
follow n1 "$(security 'keygen --cluster /etc/quorate/new.key')"; copy /etc/quorate/new.key n1 n2 n4
follow "n1 n2 n4" "$(security 'cluster.key && rm new.key')"
follow "n1 n2 n4" "sudo systemctl start quorate"
follow n1 "$(security 'remove-voter n3')"
follow n2 "$(cluster 'remove-voter n1')"; says "voters n2,n4"
follow n1 "$(cluster 'disable --now')"
follow n4 "sudo queue get letter; [ -z \"\$(sudo queue token list)\" ]"; says pending

section "a single server gets another data directory, and is closed"
purge n1 n2 n3 n4
follow n1 "$(packaging 'setup --alone')"; says ready
mkdir -p "$dir/n1/etc/systemd/system/quorate.service.d"
echo "$(packaging 'ReadWritePaths')" >"$dir/n1/etc/systemd/system/quorate.service.d/override.conf"
on n1 "install -d -o quorate /srv/quorate && sed -i 's|^data_dir.*|data_dir = \"/srv/quorate/node\"|' /etc/quorate/config.toml &&
  systemctl daemon-reload && systemctl restart quorate && queue add --id open && ls /srv/quorate"; works; says node
follow n1 "$(security 'keygen --cluster /etc/quorate/cluster.key')"
set_on n1 "$(security '= "/etc/quorate/cluster.key"')"
follow n1 "$(security 'chown root:quorate')"
try n1 "$(security 'queue close')"
[ "$code" = 0 ] || { says --force; follow n1 "$(security 'queue close') --force"; }
try n1 "queue get open"; fails
follow n1 "sudo queue get open"; says pending

section "a single server is rescued and grows to three, and a replacement has another name"
purge n1
follow n1 "$(packaging 'setup --alone'); queue add --id kept"
follow n1 "$(recover 'node rescued.backup')"
follow n1 "mv rescued.backup last.backup"
follow n1 "$(recover 'node.old')"
follow n1 "$(recover 'restore last.backup')"
follow n1 "$(cluster '--force')"
follow "n2 n3 n4" "$install"
follow "n2 n3" "$(cluster 'ssh 10.0.0.1')"
follow n1 "$(cluster 'add-voter n2')"
follow n2 "sudo systemctl stop quorate"
follow n4 "$(cluster 'ssh 10.0.0.1' | sed 's/10.0.0.2/10.0.0.4/')"
follow n1 "$(recover 'remove-voter n2')"
eventually n4 "queue status" "voters n1,n3,n4"
follow n4 "sudo queue get kept"; says pending

section "the set-up was forgotten"
purge n1 n2 n3 n4
for name in n1 n2 n3; do $machine run "$dir" $name bash -c "cd; $install -qq" >/dev/null 2>&1; done
on n1 "systemctl start quorate"; fails
on n1 "systemctl status quorate | grep error"; works; says "queue setup"
on n1 "queue status"; fails

section "wrong addresses"
on n1 "sudo queue setup 10.0.0.4 10.0.0.2 10.0.0.3"; fails; says "none of these addresses belongs to this machine"
on n1 "sudo queue setup nowhere.invalid 10.0.0.2 10.0.0.3"; fails; says "no address is known"

section "the same command on one server only"
on n1 "$setup"; works; says "10.0.0.2 isn't set up yet"
key=$($machine run "$dir" n1 cat /etc/quorate/cluster.key)
on n1 "queue status"; says "n1 isn't in a cluster yet"

section "the key was forgotten"
on n2 "$setup </dev/null"; fails; says "needs the cluster's key"
on n2 "echo 0123 | $setup"; fails; says "isn't a key"

section "the wrong key, then the right one"
on n2 "queue keygen | $setup"; works; says "compare"
on n2 "sudo rm /etc/quorate/cluster.key"
on n2 "echo '$key' | $setup"; works

section "a server was set up alone first, and the firewall was forgotten"
on n3 "sudo queue setup --alone"; works; says "ready"
ip netns exec "$lan-n1" iptables -A INPUT -p tcp --dport 8771 -j DROP
on n3 "echo '$key' | $setup --force"; works; says "firewall"
ip netns exec "$lan-n1" iptables -F
eventually n3 "queue status" "voters n1,n2,n3"

section "a mistake in the settings"
on n3 "sed -i 's/^listen.*/listen = \"here\"/' /etc/quorate/config.toml; systemctl restart quorate; sleep 3; systemctl show -P NRestarts quorate"
says 0
on n3 "$setup"; fails; says "--force"
on n3 "$setup --force"; works; says ready

section "a server that fails again and again, as with a full disk, comes back"
on n3 "for _ in 1 2 3 4 5 6 7; do systemctl kill --kill-who=main -s KILL quorate; sleep 1.2; done; systemctl show -P NRestarts quorate"
[ "${said##*$'\n'}" -gt 5 ] || fail "systemd should have started it more often than 5 times"
eventually n3 "systemctl is-active quorate && queue status" "voters n1,n2,n3"

section "an upgrade from a package with the settings as a conffile"
purge n1
if [ -n "$older" ]; then
  cp "$older" "$dir/n1/root/old.deb"
else
  old=$(mktemp -d)
  dpkg-deb -R "$dir"/quorate_*.deb "$old"
  mkdir -p "$old/etc/quorate"
  printf 'data_dir = "/var/lib/quorate/node"\nlisten = "127.0.0.1:8770"\n' >"$old/etc/quorate/config.toml"
  echo /etc/quorate/config.toml >"$old/DEBIAN/conffiles"
  sed -i 's/^Version: .*/Version: 0.2.0-1/' "$old/DEBIAN/control"
  echo 'systemctl enable --now quorate' >>"$old/DEBIAN/postinst"
  dpkg-deb --root-owner-group --build "$old" "$dir/n1/root/old.deb" >/dev/null
  rm -r "$old"
fi
on n1 "apt install -qq ./old.deb 2>&1 | tail -n 1; echo 'hold_ms = 4000' >>/etc/quorate/config.toml; queue add --id before"; works
on n1 "$install -qq 2>&1 | tail -n 1; grep hold_ms /etc/quorate/config.toml; systemctl is-active quorate"; works; says "hold_ms = 4000"
eventually n1 "queue get before" pending
on n1 "apt remove -qqy quorate 2>&1 | tail -n 1; ls /etc/quorate"; says config.toml
on n1 "$install -qq 2>&1 | tail -n 1; systemctl is-active quorate"; works
on n1 "apt purge -qqy quorate 2>&1 | tail -n 1; ls -d /etc/quorate /var/lib/quorate"; fails; says /var/lib/quorate

section "done"
