#!/usr/bin/env bash
# Tests `raftyard bench --hosts` with three nodes that have separate networks and clocks. It runs a mix, then blocks the
# route between two nodes, and then disconnects a host during the load. Needs root, iproute2 and Python.
# Usage: scripts/bench/bench_hosts.sh    (RAFTYARD names the program, which is otherwise built)
#
# The script runs in private network, mount and process namespaces, so it changes nothing on the host.
set -euo pipefail
script=$(realpath "$0")
cd "$(dirname "$script")/../.."

if [[ -z ${BENCH_HOSTS_DIR:-} ]]; then
    if ! command -v ip >/dev/null || ! unshare --net --mount --time --fork true; then
        echo "bench_hosts.sh: skipped, because it needs root, iproute2 and time namespaces" >&2
        exit 77
    fi
    if [[ -z ${RAFTYARD:-} ]]; then
        cargo build --locked --no-default-features --features bench,lsm --bin raftyard
        RAFTYARD=${CARGO_TARGET_DIR:-target}/debug/raftyard
    fi

    mkdir -p target
    BENCH_HOSTS_DIR=$(mktemp -d -p "$PWD/target" bench-hosts.XXXXXX)
    RAFTYARD=$(realpath "$RAFTYARD")
    export BENCH_HOSTS_DIR RAFTYARD

    timeout --foreground --signal KILL 300 unshare --net --mount --pid --kill-child --mount-proc bash "$script"
    rm -r "$BENCH_HOSTS_DIR"
    exit
fi

nodes=(1 2 3)
declare -A pids=()

set_up() {
    cd "$BENCH_HOSTS_DIR"
    mount -t tmpfs none /run

    ip link add switch address 02:00:00:00:00:01 type bridge
    ip address add 10.0.0.254/24 dev switch
    ip link set switch up

    for node in "${nodes[@]}"; do
        ip netns add "host$node"
        ip link add "port$node" type veth peer name eth0 netns "host$node"
        ip link set "port$node" master switch up
        ip -n "host$node" address add "10.0.0.$node/24" dev eth0
        ip -n "host$node" link set eth0 up
        ip -n "host$node" link set lo up
    done
}

# Starts the client with the given flags, and then the nodes. The clocks of node N are N thousand seconds ahead.
start() {
    rm -f ./*.log
    "$RAFTYARD" bench --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --groups 6 "$@" >client.log 2>&1 &
    pids[client]=$!

    for node in "${nodes[@]}"; do
        ip netns exec "host$node" unshare --time --fork --boottime "${node}000" --monotonic "${node}000" \
            "$RAFTYARD" bench node --listen "10.0.0.$node" --data-dir "data$node" >"$node.log" 2>&1 &
        pids[$node]=$!
    done
}

fail() {
    tail -n 20 ./*.log >&2
    echo "bench_hosts.sh: $1; the logs are in $BENCH_HOSTS_DIR" >&2
    exit 1
}

# expect CODE TEXT waits until all processes have exited with CODE. The client must have printed TEXT.
expect() {
    local name code
    for name in client "${nodes[@]}"; do
        code=0
        wait "${pids[$name]}" || code=$?
        ((code == $1)) || fail "process $name exited with $code instead of $1"
        [[ ! -e data$name ]] || fail "node $name has left its data behind"
    done

    cat client.log
    grep -q "$2" client.log || fail "the client did not print '$2'"
}

check_report() {
    python3 - <<'END'
import json

report = json.load(open("report.json"))
assert report["verified"] == {"replicas_equal": True, "acknowledged_applied_once": True, "stale_reads": 0}
assert [round(host["clock_ahead_s"]) for host in report["hosts"]] == [1000, 2000, 3000]

total = report["traced"]["total_us"]
assert total["count"] > report["traced"]["incomplete"]
assert abs(sum(stage["mean"] for stage in report["stages"].values()) - total["mean"]) < 0.001
assert all(stage["mean"] > 0 for name, stage in report["stages"].items() if name != "log_write")
END
}

set_up

echo "== a mix on three hosts"
start --mix a --records 1000 --rate 200 --duration 2s --warmup 200ms --stages --json report.json
expect 0 "3 remote nodes"
check_report

echo "== two nodes cannot reach each other"
ip -n host1 route add prohibit 10.0.0.3
start
expect 1 "cannot reach another node"
ip -n host1 route delete prohibit 10.0.0.3

echo "== a host is disconnected during the load"
start --rate 20 --warmup 2m --duration 1s
until grep -qs "the load has started" 2.log; do
    kill -0 "${pids[client]}" || fail "the load did not start"
    sleep 0.1
done
ip link set port2 down
expect 1 "host 10.0.0.2:7400 was lost"

echo "== passed"
