#!/usr/bin/env bash
# Tests a full disk. A node writes to a small ext4 image, a filler file takes most of the space, and the log takes the rest.
# Writes must be rejected with DiskFull, reads must keep working, and the log must not fail. When the filler is removed, the
# node must resume automatically. Every acknowledged write must survive a restart.
# Usage: scripts/disks/disk_full.sh [ROUNDS] [SEED]    (default 20 rounds, seed 1; about 10 seconds per round)
# Exits with 1 if a guarantee is violated, and with 77 if this host lacks root or loop devices.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/disks/disk_rig.sh

readonly IMAGE_MIB=256

rig_arguments "scripts/disks/disk_full.sh [ROUNDS] [SEED]" 20 "$@"
need mkfs.ext4:e2fsprogs losetup:mount
rig_prepare disk-full rig_attach_plain

echo "| round | while full and after freeing space | verification after restart |"
echo "|---|---|---|"
good=0
for ((round = 1; round <= rounds; round++)); do
    make_image "$IMAGE_MIB"
    rm -f "$rig/ledger"
    rig_attach_plain
    arguments=(--dirs "$mount/node" --ledger "$rig/ledger" --seed $((seed + round)))
    status=0
    workload_start "${arguments[@]}" full --filler "$mount/filler"
    workload_wait 180 || status=$?
    full="$(last_output_line)"
    # A failed run leaves the filler behind, and the restart needs free space.
    rm -f "$mount/filler"
    rig_detach
    rig_attach_plain
    verdict="$("$workload" "${arguments[@]}" verify 2>"$rig/log.verify")" || status=1
    rig_detach
    echo "| $round | $full | $verdict |"
    if ((status == 0)); then good=$((good + 1)); fi
done
echo "disk full: $good of $rounds rounds passed; seed $seed"
if ((good < rounds)); then
    echo "FAIL: $((rounds - good)) of $rounds rounds failed"
    exit 1
fi
