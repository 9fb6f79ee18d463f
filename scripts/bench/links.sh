#!/usr/bin/env bash
# Measures three node processes on links with a set rate, delay and loss, and on throttled disks. Needs root.
# Usage: scripts/bench/links.sh [OPTION..] [MEASUREMENT..]    (see --help; all measurements take about ten minutes)
#
# Each node has a network namespace, and a fourth namespace routes between them. A packet from node N takes this path:
#
#   node N: eth0 - router: nodeN - tbf on the TUN device delayN - the benchmark's relay - router: nodeM - node M: eth0
#
# The rate limit is in the router, as it would be in a switch. On the node's own device, TCP Small Queues would keep the queue
# nearly empty, and would hide the delay that a full link causes. The script changes no network setting of the host. When it
# exits, it removes its processes, namespaces, cgroups and files.
set -euo pipefail

# The exit code when this host lacks a requirement.
readonly SKIPPED=77
readonly NODES=(1 2 3)
readonly name="raftyard-links-$$"
readonly router="$name-router"

rate_mbit=100
queue_ms=50
congestion=cubic
disk_mib=5
parent=""
binary=""
wants_help=false
benchmark_arguments=()

namespaces=()
cgroups=()
cgroup_prefix=""
work=""

usage() {
    cat <<'END'
Usage: scripts/bench/links.sh [OPTIONS] [MEASUREMENT]...

Options of the links and disks:
      --rate-mbit N      Rate of each node's outgoing link, which both peers share [default: 100]
      --queue-ms N       Length of each link's queue [default: 50]
      --congestion NAME  TCP congestion control: one name, or three names with commas, one per node [default: cubic]
      --disk-mib N       MiB per second that each node can write when the disk is the bottleneck [default: 5]
      --dir DIR          Parent of the data directories; must support direct I/O [default: target/tmp]
      --binary FILE      Use this build of the benchmark instead of building it

END
}

fail() {
    echo "links.sh: $*" >&2
    exit 2
}

skip() {
    echo "skipped: $*"
    exit "$SKIPPED"
}

parse_arguments() {
    local number
    while (($#)); do
        case "$1" in
            --rate-mbit=* | --queue-ms=* | --congestion=* | --disk-mib=* | --dir=* | --binary=*)
                set -- "${1%%=*}" "${1#*=}" "${@:2}"
                continue
                ;;
            --rate-mbit) rate_mbit="${2:?$1 needs a value}"; shift ;;
            --queue-ms) queue_ms="${2:?$1 needs a value}"; shift ;;
            --congestion) congestion="${2:?$1 needs a value}"; shift ;;
            --disk-mib) disk_mib="${2:?$1 needs a value}"; shift ;;
            --dir) parent="$(realpath -e "${2:?$1 needs a value}")"; shift ;;
            --binary) binary="$(realpath -e "${2:?$1 needs a value}")"; shift ;;
            -h | --help) wants_help=true ;;
            *) benchmark_arguments+=("$1") ;;
        esac
        shift
    done
    for number in "$rate_mbit" "$queue_ms" "$disk_mib"; do
        [[ "$number" =~ ^[1-9][0-9]{0,4}$ ]] || fail "$number: must be a number from 1 to 99999"
    done
    [[ "$congestion" == *,* ]] || congestion="$congestion,$congestion,$congestion"
    [[ "$congestion" =~ ^[a-z0-9_]+(,[a-z0-9_]+){2}$ ]] || fail "--congestion needs one name or three names"
}

check_host() {
    local tool
    [[ "$(id -u)" == 0 ]] || skip "network namespaces need root"
    [[ -c /dev/net/tun ]] || skip "/dev/net/tun is missing"
    for tool in ip tc nsenter findmnt sysctl; do
        command -v "$tool" >/dev/null || skip "$tool is missing; install iproute2, util-linux and procps"
    done
}

create_namespace() {
    ip netns add "$1" || skip "no network namespace can be created"
    namespaces+=("$1")
    ip -n "$1" link set lo up
}

create_network() {
    local node algorithms
    IFS=, read -r -a algorithms <<<"$congestion"
    create_namespace "$router"
    # Packets return from the relay on a device that has no route to their source, so reverse path filtering must be off.
    ip netns exec "$router" sysctl -q net.ipv4.ip_forward=1 net.ipv4.conf.{all,default}.rp_filter=0
    for node in "${NODES[@]}"; do
        connect_node "$node" "${algorithms[node - 1]}"
        limit_link "$node"
    done
}

# connect_node NODE CONGESTION_CONTROL
connect_node() {
    local namespace="$name-$1"
    create_namespace "$namespace"
    ip -n "$router" link add "node$1" type veth peer name eth0 netns "$namespace"
    ip -n "$router" address add "10.0.$1.1/24" dev "node$1"
    ip -n "$router" link set "node$1" up
    ip -n "$namespace" address add "10.0.$1.2/24" dev eth0
    # Bursts of eight packets save timers and wakeups, and take only a millisecond at 100 Mbit/s.
    ip -n "$namespace" link set eth0 gso_max_segs 8 up
    # The route selects the algorithm, because a namespace's sysctl accepts only the algorithms that the host allows for all users.
    ip -n "$namespace" route add default via "10.0.$1.1" congctl "$2" || fail "the kernel has no congestion control $2"
    # Each case starts without the estimates that TCP made in earlier cases.
    ip netns exec "$namespace" sysctl -q net.ipv4.tcp_no_metrics_save=1
}

# Routes all packets from a node through its rate limit and into the relay. limit_link NODE
limit_link() {
    # The bucket holds 2 ms of traffic, so that a late timer does not lower the rate, and at least one burst of packets.
    local burst_bytes=$((rate_mbit * 250 > 16384 ? rate_mbit * 250 : 16384))
    ip -n "$router" tuntap add "delay$1" mode tun
    ip -n "$router" link set "delay$1" txqueuelen 4096 up
    tc -n "$router" qdisc add dev "delay$1" root tbf rate "${rate_mbit}mbit" burst "$burst_bytes" latency "${queue_ms}ms"
    ip -n "$router" route add default dev "delay$1" table "10$1"
    ip -n "$router" rule add iif "node$1" table "10$1"
}

# Creates one cgroup per node that limits the node's writes to the disk of $work. Other processes are not affected. Leaves
# cgroup_prefix empty if the host has no such controller, or if the filesystem is not on a single block device.
create_throttles() {
    local node device root file limit bytes=$((disk_mib << 20))
    device="$(findmnt --noheadings --raw --first-only --output MAJ:MIN --target "$work")"
    [[ -e "/sys/dev/block/$device" ]] || return 0
    # A throttle applies to a disk, not to a partition.
    [[ ! -e "/sys/dev/block/$device/partition" ]] || device="$(<"/sys/dev/block/$device/../dev")"
    if [[ -e /sys/fs/cgroup/blkio/blkio.throttle.write_bps_device ]]; then
        root=/sys/fs/cgroup/blkio file=blkio.throttle.write_bps_device limit="$device $bytes"
    elif grep -qsw io /sys/fs/cgroup/cgroup.subtree_control; then
        root=/sys/fs/cgroup file=io.max limit="$device wbps=$bytes"
    else
        return 0
    fi
    for node in "${NODES[@]}"; do
        mkdir "$root/$name-$node" || return 0
        cgroups+=("$root/$name-$node")
        echo "$limit" >"$root/$name-$node/$file" || return 0
    done
    cgroup_prefix="$root/$name"
}

# Kills the processes in the script's namespaces, which are the benchmark and its nodes, and waits up to 10 s for their exit.
kill_processes() {
    local step namespace pids
    for ((step = 0; step < 200; step++)); do
        mapfile -t pids < <(for namespace in "${namespaces[@]}"; do ip netns pids "$namespace"; done)
        ((${#pids[@]})) || return 0
        kill -KILL "${pids[@]}" 2>/dev/null
        sleep 0.05
    done
}

# A cgroup stays busy until its killed processes have completed their throttled writes.
remove_cgroup() {
    local step
    for ((step = 0; step < 200; step++)); do
        rmdir "$1" 2>/dev/null && return
        sleep 0.05
    done
    rmdir "$1"
}

cleanup() {
    local status=$? item
    trap '' INT TERM HUP PIPE
    set +e
    kill_processes
    for item in "${namespaces[@]}"; do ip netns delete "$item"; done
    for item in "${cgroups[@]}"; do remove_cgroup "$item"; done
    [[ -z "$work" ]] || rm -rf "$work"
    exit "$status"
}

parse_arguments "$@"
cd "$(dirname "$0")/../.."
target="${CARGO_TARGET_DIR:-target}"
"$wants_help" || check_host
if [[ -z "$binary" ]]; then
    cargo build --release --locked -p raftyard-benches --bin links
    binary="$target/release/links"
fi
if "$wants_help"; then
    usage
    exec "$binary" measure -h
fi

trap cleanup EXIT
trap 'exit 130' INT TERM HUP PIPE
[[ -n "$parent" ]] || mkdir -p "$target/tmp"
work="$(mktemp -d "${parent:-$target/tmp}/links.XXXXXX")"
create_network
create_throttles

echo "Three single-core nodes with default settings. Links: $rate_mbit Mbit/s, a queue of $queue_ms ms, congestion control" \
    "$congestion. Throttled disks: $disk_mib MiB/s."
echo
# Unlike `ip netns exec`, nsenter keeps /sys/fs/cgroup visible. The benchmark runs in the background, because the shell runs a
# trap only after a foreground command has exited.
nsenter --net="/run/netns/$router" "$binary" measure --namespaces "/run/netns/$name" --dir "$work" --rate-mbit "$rate_mbit" \
    --disk-mib "$disk_mib" ${cgroup_prefix:+--cgroups "$cgroup_prefix"} "${benchmark_arguments[@]}" &
wait $!
