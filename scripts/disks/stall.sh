#!/usr/bin/env bash
# Injects transient faults into three node processes with load on every group. First the log disk of a single-core node stalls,
# then the disk of each core of a two-core node, and then links are blocked in one direction. The affected groups must change
# leaders during the fault, and all other groups must keep theirs. No acknowledged write may be lost, and all replicas must be
# identical afterwards.
# Usage: scripts/disks/stall.sh [ROUNDS] [SEED]    (default 3 rounds for each disk, seed 1; about 15 seconds per round)
#   RAFTYARD_STALL_GROUPS=n        number of groups (default 300)
#   RAFTYARD_STALL_WATCHED_MS=n    observation time before a fault, and minimum duration of a fault (default 5000)
# Exits with 77 if this host lacks root, loop devices, FUSE or nbdkit.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/disks/disk_rig.sh

readonly IMAGE_MIB=1024

rig_arguments "scripts/disks/stall.sh [ROUNDS] [SEED]" 3 "$@"
need nbdkit:nbdkit nbdfuse:libnbd-bin fusermount3:fuse3 mkfs.ext4:e2fsprogs losetup:mount
[[ -c /dev/fuse ]] || skip "there is no /dev/fuse"
rig_make_directory stall rig_attach_nbdkit

export RAFTYARD_STALL_GROUPS="${RAFTYARD_STALL_GROUPS:-300}" RAFTYARD_STALL_WATCHED_MS="${RAFTYARD_STALL_WATCHED_MS:-5000}"
export RAFTYARD_STALL_ROUNDS="$rounds" RAFTYARD_STALL_SEED="$seed"

run() {
    cargo test --quiet --release --locked -p raftyard-node --test integration -- \
        --exact --nocapture --include-ignored "crashes::$1"
}

for layout in "1 0" "2 0" "2 1"; do
    read -r cores core <<<"$layout"
    make_image "$IMAGE_MIB"
    rig_attach_nbdkit file "$image"
    mkdir "$mount/log"
    RAFTYARD_STALL_DISK="$mount/log" RAFTYARD_STALL_PROCESS="$nbdkit_pid" RAFTYARD_STALL_CORES="$cores" \
        RAFTYARD_STALL_CORE="$core" run stalled_disk_changes_only_the_leaders_of_affected_groups
    rig_detach
done
run blocked_link_changes_only_the_leaders_of_affected_groups
