#!/usr/bin/env bash
# Tests a failing disk with three nodes. The first node uses an ext4 image whose device starts to fail. Rounds alternate between
# failing writes (error filter) and failing flushes (error filter below a cache). That node's log must fail and acknowledge
# nothing more, the other two nodes must lead and serve, and the node must log one line that names the file and the remedy.
# After the disk is repaired and the nodes are restarted, all nodes must have every acknowledged write.
# Usage: scripts/disks/disk_error.sh [ROUNDS] [SEED]    (default 20 rounds, seed 1; about 8 seconds per round)
# Exits with 1 if a guarantee is violated, and with 77 if this host lacks root, loop devices, FUSE or nbdkit.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/disks/disk_rig.sh

readonly IMAGE_MIB=512
# The line that the node must log: the file, the system's error, the remedy and the data directory.
readonly LINE='log failed .*wal-0/segment-[0-9]*\.wal: .*Input/output error.*; check the disk .* data_dir=.*/mount/node'

rig_arguments "scripts/disks/disk_error.sh [ROUNDS] [SEED]" 20 "$@"
need nbdkit:nbdkit nbdfuse:libnbd-bin fusermount3:fuse3 mkfs.ext4:e2fsprogs losetup:mount
[[ -c /dev/fuse ]] || skip "there is no /dev/fuse"
rig_prepare disk-error rig_attach_nbdkit

# attach writes|flushes
attach() {
    local errors=("error-pwrite-rate=100%" "error-pwrite-file=$rig/trigger")
    if [[ "$1" == writes ]]; then
        rig_attach_nbdkit --filter=error file "$image" "${errors[@]}"
    else
        # Writes succeed because they go to the cache. A flush fails because its write-back fails.
        rig_attach_nbdkit --filter=cache --filter=error file "$image" cache=writeback "${errors[@]}"
    fi
}

echo "| round | failing | during the failure | logged error | verification after restart |"
echo "|---|---|---|---|---|"
good=0
for ((round = 1; round <= rounds; round++)); do
    failing=writes
    if ((round % 2 == 0)); then failing=flushes; fi
    make_image "$IMAGE_MIB"
    rm -rf "$rig/ledger" "$rig/node-2" "$rig/node-3" "$rig/trigger"
    attach "$failing"
    arguments=(--dirs "$mount/node,$rig/node-2,$rig/node-3" --ledger "$rig/ledger" --seed $((seed + round)))
    status=0
    workload_start "${arguments[@]}" error --trigger "$rig/trigger"
    workload_wait 180 || status=$?
    while_failing="$(last_output_line)"
    line="$(grep -E "$LINE" "$rig/log" | head -n 1 | sed 's/.*ERROR //')" || true
    if [[ -z "$line" ]]; then
        status=1
        line="FAIL: unexpected log line: $(grep 'log failed' "$rig/log" | head -n 1 | sed 's/.*ERROR //')"
    fi
    rm -f "$rig/trigger"
    rig_detach
    attach "$failing"
    verdict="$("$workload" "${arguments[@]}" verify 2>"$rig/log.verify")" || status=1
    rig_detach
    echo "| $round | $failing | $while_failing | $line | $verdict |"
    if ((status == 0)); then good=$((good + 1)); fi
done
echo "disk error: $good of $rounds rounds passed; seed $seed"
if ((good < rounds)); then
    echo "FAIL: $((rounds - good)) of $rounds rounds failed"
    exit 1
fi
