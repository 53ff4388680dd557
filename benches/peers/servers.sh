# What benchmarks beside other systems have in common; sourced by them. Builds `queue` and the clients, starts servers on
# loopback, and ends them at the end. If QUEUE is the path of a `queue`, the scripts use that and build none.

target() { cargo metadata --format-version 1 --no-deps --manifest-path "$1" | sed 's/.*"target_directory":"\([^"]*\)".*/\1/'; }
CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/../../target} source ../../.ci/tools
conda rabbitmq 'rabbitmq-server=4.2.*' || { echo "RabbitMQ 4 comes from conda-forge: install micromamba" >&2; exit 1; }
# Its scripts, without the wrappers that change the user and the folder; and Erlang.
rabbitmq=$tools/rabbitmq/lib/rabbitmq/sbin PATH=$PATH:$tools/rabbitmq/bin
cargo build --release --locked
# shellcheck disable=SC2034
peers=$(target Cargo.toml)/release/peers
queue=${QUEUE:-}
if [ -z "$queue" ]; then
  cargo build --profile dist --locked --manifest-path ../../Cargo.toml -p quorate
  queue=$(target ../../Cargo.toml)/dist/queue
fi

# The servers' data.
home=$(mktemp -d)
end() { { kill -9 "$@"; wait "$@"; } 2>/dev/null || true; } # end PID…
# shellcheck disable=SC2046
stop() { end $(jobs -rp); }
trap 'stop; rm -rf "$home"' EXIT
trap 'exit 130' INT

fail() { # fail TEXT: prints the servers' last lines, too
  echo "$1" >&2
  find "$home" \( -name out -o -name '*.out' \) -exec tail -n 5 {} + >&2
  exit 1
}

wait_for() {
  for _ in $(seq 600); do (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null && return; sleep 0.1; done
  fail "nothing listens at port $1"
}

start_rabbitmq() {
  export HOME=$home LC_ALL=C.UTF-8 ERL_EPMD_ADDRESS=127.0.0.1 RABBITMQ_CONF_ENV_FILE=/dev/null
  (umask 077 && echo peers >"$home/.erlang.cookie")
  # The nodes would start epmd themselves, but not end it.
  epmd >"$home/epmd.out" 2>&1 &
  wait_for 4369
  # Each waits for the others before it listens.
  for node in 1 2 3; do start_rabbitmq_node "$node"; done
  for node in 1 2 3; do wait_for "567$node"; done
}

start_rabbitmq_node() { # start_rabbitmq_node N
  local at=$home/rabbitmq-$1
  mkdir -p "$at"
  : >"$at/plugins"
  {
    echo "listeners.tcp.1 = 127.0.0.1:567$1"
    echo "cluster_formation.peer_discovery_backend = classic_config"
    for other in 1 2 3; do echo "cluster_formation.classic_config.nodes.$other = r$other@localhost"; done
  } >"$at/rabbitmq.conf"
  # Without busy waiting, which takes the processor from the other nodes. As under systemd, the server has the process id
  # that the shell knows.
  RABBITMQ_NODENAME=r$1@localhost RABBITMQ_DIST_PORT=2567$1 RABBITMQ_CONFIG_FILE=$at/rabbitmq.conf \
    RABBITMQ_MNESIA_BASE=$at/db RABBITMQ_LOG_BASE=$at/log RABBITMQ_ENABLED_PLUGINS_FILE=$at/plugins \
    RABBITMQ_PID_FILE=$at/rabbitmq.pid RUNNING_UNDER_SYSTEMD=true \
    RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="-kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none" \
    "$rabbitmq/rabbitmq-server" >>"$at/out" 2>&1 &
  echo $! >"$at/pid"
}
