#!/usr/bin/env bash
# Runs the ranges example in network namespaces, while the nodes' names change, vanish and swap. It then moves a cluster
# that has stored only IP addresses. Fails unless every node can write and read after each step. Needs root and iproute2.
# Usage: scripts/cluster/names.sh    (RANGES names the program, which is otherwise built)
#
# The script runs in private network, mount and process namespaces, in which only a file resolves names. It therefore
# changes nothing on the host, and queries no DNS server.
set -euo pipefail
script=$(realpath "$0")
cd "$(dirname "$script")/../.."

if [[ -z ${NAMES_DIR:-} ]]; then
    if ! command -v ip >/dev/null || ! unshare --net --mount true; then
        echo "names.sh: skipped, because it needs root and iproute2" >&2
        exit 77
    fi
    if [[ -z ${RANGES:-} ]]; then
        cargo build --locked -p raftyard-ranges-example --bin ranges
        RANGES=${CARGO_TARGET_DIR:-target}/debug/ranges
    fi

    mkdir -p target
    NAMES_DIR=$(mktemp -d -p "$PWD/target" names.XXXXXX)
    RANGES=$(realpath "$RANGES")
    export NAMES_DIR RANGES NO_COLOR=1

    unshare --net --mount --pid --kill-child --mount-proc bash "$script"
    rm -r "$NAMES_DIR"
    exit
fi

declare -A pids=() ips=()
steps=0

set_up() {
    cd "$NAMES_DIR"
    touch hosts
    echo "hosts: files" >nsswitch.conf
    mount --bind hosts /etc/hosts
    mount --bind nsswitch.conf /etc/nsswitch.conf
    mount -t tmpfs none /run

    ip link add switch address 02:00:00:00:00:01 type bridge
    ip address add 10.0.0.254/24 dev switch
    ip link set switch up

    for node in 1 2 3 4; do
        ip netns add "pod$node"
        ip link add "port$node" type veth peer name eth0 netns "pod$node"
        ip link set "port$node" master switch up
        ip -n "pod$node" link set eth0 up
        ip -n "pod$node" link set lo up
    done
}

# Only a running node has a name, as behind a headless service.
publish() {
    local node
    for node in "${!ips[@]}"; do
        echo "${ips[$node]} db$node.test"
        ip -n "pod$node" neighbour flush all
    done >hosts
    ip neighbour flush all
}

# start NODE HOST runs a node on 10.0.0.HOST.
start() {
    ips[$1]=10.0.0.$2
    ip -n "pod$1" address add "${ips[$1]}/24" dev eth0
    publish

    ip netns exec "pod$1" "$RANGES" node --id "$1" --dir "node$1" --listen :7000 --clients :7100 --join "$join" \
        >>"log$1" 2>&1 &
    pids[$1]=$!
}

stop() {
    local node
    for node; do
        kill -KILL "${pids[$node]}"
        wait "${pids[$node]}" || true
        ip -4 -n "pod$node" address flush dev eth0
        unset "pids[$node]" "ips[$node]"
    done 2>/dev/null
    publish
}

# Stops all nodes, and starts the nodes 1, 2 and so on at these hosts.
restart() {
    local node=0 host
    stop "${!pids[@]}"
    for host; do
        start $((++node)) "$host"
    done
}

ask() (
    exec 2>/dev/null 3<>"/dev/tcp/${ips[$1]}/7100" || exit
    echo "$2" >&3
    read -rt 40 reply <&3 && echo "$reply"
)

# expect NODE REQUEST [VALUE] repeats a request until it succeeds.
expect() {
    local deadline=$((SECONDS + 60)) reply
    until reply=$(ask "$1" "$2") && [[ $reply == ok*"${3:-}" ]]; do
        if ((SECONDS > deadline)); then
            echo "names.sh: node $1 has replied '$reply' to '$2'; the logs are in $NAMES_DIR" >&2
            exit 1
        fi
        sleep 0.2
    done
}

check() {
    local began=$SECONDS node
    ((++steps))

    for node in "${!pids[@]}"; do
        expect "$node" "put key$steps value$steps"
        expect "$node" "get key1" value1
        expect "$node" status
    done
    echo "ok after $((SECONDS - began)) s: $1"
}

set_up

join=db1.test:7000,db3.test:7000
restart 1 2 3
expect 1 "create 1 db1.test:7000 2 db2.test:7000 3 db3.test:7000"
check "a cluster is created with names"

restart 11 12 13
check "all addresses change"

restart 21 22
check "a majority restarts while a name is missing"

start 3 23
check "the name returns"

restart 22 23 21
check "the nodes swap their addresses"

stop 3
expect 1 "add 4 db4.test:7000"
start 4 21
check "a node is added before its name exists, and takes a dead node's address"

stop "${!pids[@]}"
rm -r node?
steps=0

join=10.0.0.1:7000
restart 1 2 3
expect 1 "create 1 10.0.0.1:7000 2 10.0.0.2:7000 3 10.0.0.3:7000"
check "a cluster is created with IP addresses"

join=10.0.0.31:7000,10.0.0.32:7000,10.0.0.33:7000
restart 31 32 33
check "its settings move it"

restart 32 33 31
check "its nodes swap their addresses"

expect 1 "add 4 10.0.0.34:7000"
start 4 34
check "a node joins it"
