#!/usr/bin/env bash
# Tests power loss on a real ext4. A node writes to an image whose unflushed writes are held by nbdkit. Killing nbdkit at a
# random moment loses those writes. The image is then mounted again, and must contain every acknowledged write. A control run
# with durability disabled must lose some writes, which shows that the rig can detect a loss.
# Usage: scripts/disks/power_loss.sh [ROUNDS] [SEED]    (default 60 rounds, seed 1; about 3 seconds per round)
# Exits with 1 if a guarantee is violated, and with 77 if this host lacks root, loop devices, FUSE or nbdkit.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/disks/disk_rig.sh

# Number of rounds before the test starts again with an empty image.
readonly ROUNDS_PER_IMAGE=10
readonly CONTROL_ROUNDS=5
# The size of the image, and the maximum delay from startup to the power loss.
readonly IMAGE_MIB=512
readonly LOSS_MS_MAX=2500

rig_arguments "scripts/disks/power_loss.sh [ROUNDS] [SEED]" 60 "$@"
need nbdkit:nbdkit nbdfuse:libnbd-bin fusermount3:fuse3 mkfs.ext4:e2fsprogs losetup:mount
[[ -c /dev/fuse ]] || skip "there is no /dev/fuse"
rig_prepare power-loss rig_attach_nbdkit

attach() {
    # Unflushed writes stay in nbdkit's cache and are lost with it. An interrupted flush writes only some of its blocks. Do not
    # set cache-max-size: nbdkit 1.32 then evicts unflushed blocks and still reports success for the next flush.
    rig_attach_nbdkit --filter=cache file "$image" cache=writeback "cache-min-block-size=$block"
}

# Simulates one power loss and verifies the image. lose RUN AFTER_MS ARGUMENT..
# Sets verdict to the verifier's output, and kept to 0 if no write was lost.
lose() {
    local run="$1" after_ms="$2" status=0
    shift 2
    attach
    workload_start --dirs "$mount/node" --ledger "$rig/ledger" --run "$run" --seed "$((seed + run))" "$@" load
    sleep "$(seconds_of_ms "$after_ms")"
    rig_lose_power
    # The workload exits when its log fails or cannot be opened.
    workload_wait 20 || status=$?
    rig_detach
    # Status 1 is acceptable only if the power loss came before the node was serving. A higher status is a crash or a hang.
    if ((status > 1)) || { ((status == 1)) && grep -q '^serving' "$rig/output"; }; then
        verdict="$(last_output_line)"
        kept=1
        return
    fi
    attach
    kept=0
    verdict="$("$workload" --dirs "$mount/node" --ledger "$rig/ledger" "$@" verify 2>"$rig/log")" || kept=1
    rig_detach
}

# Sets acknowledged to the number of writes that were acknowledged since the previous call.
count_acknowledged() {
    local now
    now=$(wc -l <"$rig/ledger")
    acknowledged=$((now - acknowledged_before))
    acknowledged_before=$now
}

reset_image() {
    make_image "$IMAGE_MIB"
    : >"$rig/ledger"
    acknowledged_before=0
}

block=64K
echo "| round | loss after ms | block size | flags | acknowledged | verdict |"
echo "|---|---|---|---|---|---|"
total=0
for ((round = 1; round <= rounds; round++)); do
    (((round - 1) % ROUNDS_PER_IMAGE)) || reset_image
    draw 2
    block=$((4 << (4 * drawn)))K
    draw 4
    flags=(--depth $((1 + drawn)))
    draw 2
    if ((drawn)); then flags+=(--linked-sync); fi
    draw "$LOSS_MS_MAX"
    after_ms=$drawn
    lose "$round" "$after_ms" "${flags[@]}"
    count_acknowledged
    total=$((total + acknowledged))
    echo "| $round | $after_ms | $block | ${flags[*]} | $acknowledged | $verdict |"
    if ((kept != 0)); then
        echo "FAIL: round $round of $rounds lost acknowledged writes; seed $seed"
        exit 1
    fi
done
if ((total == 0)); then
    echo "FAIL: no write was acknowledged in $rounds rounds, so the test is inconclusive"
    exit 1
fi

lossy=0
for ((round = 1; round <= CONTROL_ROUNDS; round++)); do
    reset_image
    block=64K
    # Use large segments, because creating a segment flushes the disk, including all earlier writes.
    draw "$LOSS_MS_MAX"
    after_ms=$((1000 + drawn))
    lose "$round" "$after_ms" --durability-none --segment-bytes $((64 << 20))
    count_acknowledged
    echo "| control $round | $after_ms | $block | --durability-none | $acknowledged | $verdict |"
    # A power loss just after a flush loses nothing, so require a loss in at least one round instead of every round.
    lost="$(sed -n 's/.*lost=\([0-9]*\).*/\1/p' <<<"$verdict")"
    if ((${lost:-0} > 0)); then lossy=$((lossy + 1)); fi
done
if ((lossy == 0)); then
    echo "FAIL: the control run without durability lost no writes, so the rig cannot detect a loss"
    exit 1
fi
echo "power loss: $rounds of $rounds rounds kept all $total acknowledged values;" \
    "without durability $lossy of $CONTROL_ROUNDS lost some; seed $seed"
