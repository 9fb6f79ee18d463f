#!/usr/bin/env bash
# Cuts the power below the ready-made Rust store, on a real ext4, while it writes, installs snapshots, compacts and
# collects garbage. The store must then open, and must contain a prefix of its batches that includes every synced batch.
# WORKLOAD_PROGRAM names a build of lsm/examples/power_loss.rs, which the script otherwise builds.
# Usage: scripts/disks/store_power_loss.sh [ROUNDS] [SEED]    (default 20 rounds, seed 1; about 6 seconds per round)
# Exits with 1 if a guarantee is violated, and with 77 if this host lacks root, loop devices, FUSE or nbdkit.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/disks/disk_rig.sh

readonly ROUNDS_PER_IMAGE=5
readonly IMAGE_MIB=1024
# The first collection starts after five seconds.
readonly LOSS_MS_MAX=7000

rig_arguments "scripts/disks/store_power_loss.sh [ROUNDS] [SEED]" 20 "$@"
need nbdkit:nbdkit nbdfuse:libnbd-bin fusermount3:fuse3 mkfs.ext4:e2fsprogs losetup:mount
[[ -c /dev/fuse ]] || skip "there is no /dev/fuse"

[[ -n "${WORKLOAD_PROGRAM:-}" ]] || cargo build --quiet --release --locked -p raftyard-lsm --example power_loss
workload="${WORKLOAD_PROGRAM:-${CARGO_TARGET_DIR:-target}/release/examples/power_loss}"
rig_make_directory store-power-loss rig_attach_nbdkit

attach() {
    rig_attach_nbdkit --filter=cache file "$image" cache=writeback cache-min-block-size=4K
}

syncs=0
for ((round = 1; round <= rounds; round++)); do
    if (((round - 1) % ROUNDS_PER_IMAGE == 0)); then
        make_image "$IMAGE_MIB"
        synced=0
    fi

    attach
    workload_start "$mount/data" load
    draw "$LOSS_MS_MAX"
    sleep "$(seconds_of_ms "$drawn")"
    rig_lose_power
    workload_wait 20 || true
    rig_detach

    while read -r number; do
        synced=$number
        syncs=$((syncs + 1))
    done < <(grep -E '^[0-9]+$' "$rig/output")

    attach
    echo -n "round $round, loss after $drawn ms, batch $synced was synced: "
    if ! "$workload" "$mount/data" verify "$synced"; then
        echo "FAIL: round $round of $rounds; seed $seed"
        exit 1
    fi
    rig_detach
done

if ((syncs == 0)); then
    echo "FAIL: no sync has completed in $rounds rounds, so the test is inconclusive"
    exit 1
fi
echo "power loss: the store was intact in $rounds of $rounds rounds, with $syncs syncs; seed $seed"
