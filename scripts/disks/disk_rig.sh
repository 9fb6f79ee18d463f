# shellcheck shell=bash
# Provides a disk for fault injection: an ext4 image on a loop device. scripts/disks/power_loss.sh, disk_full.sh,
# disk_error.sh and stall.sh source this file. Its files are below $rig. When the script exits, nothing stays mounted,
# attached or running, and the files are kept only after a failure.
#
#   rig_attach_nbdkit    ext4 at $mount - loop device - nbdfuse file - nbdkit with its filters - $image
#   rig_attach_plain     ext4 at $mount - loop device - $image

# The exit code when this host lacks a requirement.
readonly SKIPPED=77

rig=""
image=""
mount=""
workload=""
seed=""
rounds=""
nbdkit_pid=""
nbdfuse_pid=""
loop=""
socket_dir=""
drawn=0

skip() {
    echo "skipped: $*"
    exit "$SKIPPED"
}

# Reads ROUNDS and SEED. rig_arguments USAGE DEFAULT_ROUNDS [ARGUMENT..]
rig_arguments() {
    local usage="$1" default="$2"
    rounds="${3:-$default}"
    seed="${4:-1}"
    if ! [[ "$rounds" =~ ^[1-9][0-9]*$ && "$seed" =~ ^[0-9]+$ && $# -le 4 ]]; then
        echo "usage: $usage" >&2
        exit 2
    fi
    # The same seed produces the same choices, but the host's timing still varies.
    RANDOM=$((seed % 32768))
}

# shellcheck disable=SC2034 # The scripts that source this file use the variable.
# Sets drawn to a random number below $1. It does not print the number, because a subshell has a separate RANDOM sequence.
draw() {
    drawn=$(((RANDOM * 32768 + RANDOM) % $1))
}

seconds_of_ms() {
    printf '%d.%03d' $(($1 / 1000)) $(($1 % 1000))
}

# Installs the packages of any missing commands: need COMMAND:PACKAGE..
need() {
    local item missing=()
    [[ "$(id -u)" == 0 ]] || skip "mounting an image needs root"
    for item in "$@"; do
        command -v "${item%%:*}" >/dev/null || missing+=("${item##*:}")
    done
    if ((${#missing[@]})); then
        command -v apt-get >/dev/null || skip "these packages are missing, and there is no apt-get: ${missing[*]}"
        echo "installing ${missing[*]}"
        { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "${missing[@]}"; } >/dev/null 2>&1 ||
            skip "these packages can't be installed: ${missing[*]}"
    fi
}

# Builds the workload and creates the rig's directory. rig_prepare NAME rig_attach_plain|rig_attach_nbdkit
rig_prepare() {
    cargo build --quiet --release --locked -p raftyard-disk
    workload="${CARGO_TARGET_DIR:-target}/release/raftyard-disk"
    rig_make_directory "$@"
}

# Creates the rig's directory, and checks that this host can attach an image. Takes the same arguments as rig_prepare.
rig_make_directory() {
    mkdir -p "${CARGO_TARGET_DIR:-target}/tmp"
    rig="$(mktemp -d "$(realpath "${CARGO_TARGET_DIR:-target}/tmp")/$1.XXXXXX")"
    image="$rig/image"
    mount="$rig/mount"
    mkdir "$mount" "$rig/fuse"
    # A socket's path must be short.
    socket_dir="$(mktemp -d)"
    ulimit -c 0
    trap rig_cleanup EXIT
    trap 'exit 130' INT TERM
    make_image 16
    case "$2" in
        rig_attach_nbdkit) rig_attach_nbdkit file "$image" ;;
        rig_attach_plain) rig_attach_plain ;;
    esac
    rig_detach
}

# Creates an empty file system. make_image MIB
make_image() {
    rm -f "$image"
    truncate -s "$1M" "$image"
    # Reserve no blocks for root, so that the disk can really fill up. Disable lazy initialisation by a kernel thread.
    mkfs.ext4 -q -F -m 0 -E lazy_itable_init=0,lazy_journal_init=0 "$image"
}

wait_until() {
    local step
    for ((step = 0; step < 1000; step++)); do
        if "$@"; then return 0; fi
        sleep 0.01
    done
    echo "disk rig: timed out after 10 s waiting for: $*" >&2
    return 1
}

# Mounts the image through nbdkit. rig_attach_nbdkit NBDKIT_ARGUMENT..
rig_attach_nbdkit() {
    local socket="$socket_dir/nbd"
    rm -f "$socket" "$rig/nbdfuse.pid"
    # The cache filter uses an unlinked file in TMPDIR, which disappears with the process.
    TMPDIR="$rig" nbdkit --foreground --unix "$socket" "$@" >>"$rig/nbdkit.log" 2>&1 &
    nbdkit_pid=$!
    wait_until test -S "$socket" 2>/dev/null || skip "nbdkit does not start here: $(tail -n 1 "$rig/nbdkit.log")"
    nbdfuse --pidfile "$rig/nbdfuse.pid" "$rig/fuse/disk" --unix "$socket" >>"$rig/nbdfuse.log" 2>&1 &
    nbdfuse_pid=$!
    # nbdfuse aborts when its server dies. Disown it, so that the shell does not report that.
    disown "$nbdfuse_pid"
    wait_until test -s "$rig/nbdfuse.pid" 2>/dev/null || skip "nbdfuse does not start here: $(tail -n 1 "$rig/nbdfuse.log")"
    rig_mount "$rig/fuse/disk"
}

# Mounts the image directly.
rig_attach_plain() {
    rig_mount "$image"
}

rig_mount() {
    local error
    loop="$(losetup --find --show "$1" 2>"$rig/error")" || skip "no loop device can be set up: $(head -n 1 "$rig/error")"
    error="$(mount -t ext4 "$loop" "$mount" 2>&1)" || skip "an image can't be mounted: ${error%%$'\n'*}"
}

# Simulates a power loss. Data that nbdkit has not written is lost, and all further requests fail.
rig_lose_power() {
    kill -KILL "$nbdkit_pid"
    wait "$nbdkit_pid" 2>/dev/null || true
    nbdkit_pid=""
}

# Detaches all layers from the top down, in any state. It does not wait for processes that are already dead.
rig_detach() {
    # nbdkit may be stopped, which blocks all layers above it.
    if [[ -n "$nbdkit_pid" ]]; then kill -CONT "$nbdkit_pid" 2>/dev/null || true; fi
    if mountpoint -q "$mount"; then
        wait_until umount "$mount" || umount --lazy "$mount"
    fi
    if [[ -n "$loop" ]]; then
        losetup --detach "$loop" || true
        # Detaching is lazy. Wait for it, so that the next attach does not find the old device.
        wait_until loop_is_free
        loop=""
    fi
    if [[ -n "$nbdfuse_pid" ]]; then
        # If its server died, nbdfuse may have exited and left its mount behind.
        fusermount3 -u "$rig/fuse" 2>/dev/null || umount --lazy "$rig/fuse" 2>/dev/null || true
        wait_until process_is_gone "$nbdfuse_pid" || true
        nbdfuse_pid=""
    fi
    if [[ -n "$nbdkit_pid" ]]; then
        kill "$nbdkit_pid"
        wait "$nbdkit_pid" 2>/dev/null || true
        nbdkit_pid=""
    fi
}

process_is_gone() {
    ! kill -0 "$1" 2>/dev/null
}

loop_is_free() {
    [[ ! -e "/sys/block/${loop##*/}/loop" ]]
}

workload_pid=""

# Starts the workload in the background, with its output in $rig/output: workload_start ARGUMENT..
workload_start() {
    "$workload" "$@" >"$rig/output" 2>"$rig/log" &
    workload_pid=$!
}

# Waits for the workload and returns its exit status. Kills it after the timeout. workload_wait SECONDS
workload_wait() {
    local pid="$workload_pid" step status=0
    for ((step = 0; step < $1 * 20; step++)); do
        kill -0 "$pid" 2>/dev/null || break
        sleep 0.05
    done
    kill -KILL "$pid" 2>/dev/null && echo "FAIL: the workload did not exit within $1 s" >>"$rig/output"
    wait "$pid" 2>/dev/null || status=$?
    workload_pid=""
    return "$status"
}

# Prints the last line of the workload's output.
last_output_line() {
    tail -n 1 "$rig/output"
}

rig_cleanup() {
    local status=$?
    trap - EXIT
    set +e
    if [[ -n "$workload_pid" ]]; then
        kill -KILL "$workload_pid" 2>/dev/null
        wait "$workload_pid" 2>/dev/null
    fi
    rig_detach
    if ((status == 1)); then
        echo "the files of the failed run are in $rig"
    else
        rm -rf "$rig"
    fi
    rm -rf "$socket_dir"
    exit "$status"
}
