#!/usr/bin/env bash
# Measures the cost of 100, 10,000 and 100,000 groups on three nodes: while idle, after a kill and during recovery. Then
# measures the durable throughput of one group and of 10,000 groups in interleaved rounds, with the device baseline of the same
# runs.
# Usage: scripts/scale.sh [GROUPS,..] [ROUNDS] [DIRECTORY]    (default 100,10000,100000, 3 rounds, target; about six minutes)
# Writes DIRECTORY/scale.json.
set -euo pipefail
cd "$(dirname "$0")/.."

groups="${1:-100,10000,100000}"
rounds="${2:-3}"
out="${3:-target}"
if ! [[ "$groups" =~ ^[1-9][0-9]*(,[1-9][0-9]*)*$ && "$rounds" =~ ^[1-9][0-9]*$ && -d "$out" ]]; then
    echo "usage: scripts/scale.sh [GROUPS,..] [ROUNDS] [DIRECTORY]; the directory must exist and be on a disk" >&2
    exit 2
fi
cargo build --release --locked -p raftyard -p raftyard-benches --bin raftyard --bin scale
target/release/scale --groups "$groups" --dir "$out" --json "$out/scale.json"

work=$(mktemp -d -p "$out")
trap 'rm -rf "$work"' EXIT
for round in $(seq "$rounds"); do
    for count in 1 10000; do
        target/release/raftyard bench --groups "$count" --concurrency 64 --value-bytes 128 --duration 5s --seed "$round" \
            --data-dir "$work/data" --json "$work/$count-$round.json" >"$work/log" 2>&1 || { cat "$work/log" >&2; exit 1; }
    done
done

printf '\ndurable, 64 clients, 128 B, medians of %s rounds\n%8s %10s %8s %8s %14s\n' "$rounds" groups ops/s 'p50 us' 'p99 us' 'write p50 us'
for count in 1 10000; do
    files=("$work/$count-"*.json)
    ops[count]=$(scripts/median.sh throughput_ops_per_s 1 "${files[@]}")
    printf '%8d %10.0f %8.0f %8.0f %14.0f\n' "$count" "${ops[$count]}" "$(scripts/median.sh p50 1 "${files[@]}")" \
        "$(scripts/median.sh p99 1 "${files[@]}")" "$(scripts/median.sh p50 2 "${files[@]}")"
done
awk -v one="${ops[1]}" -v many="${ops[10000]}" 'BEGIN {printf "10,000 groups reach %.0f %% of the throughput of one group\n", many / one * 100}'
