#!/usr/bin/env bash
# Counts the instructions per write on each path, and per heartbeat (benches/turns under valgrind). Fails if a count differs from
# benches/turns/instructions.txt by more than the margin. The counts are reproducible on a busy host; the margin allows for
# other C libraries and processors. Another compiler or architecture may need new numbers.
# Each profile is kept for callgrind_annotate, as target/instructions/PATH-OPERATION-GROUPS.out.
# TURNS names a release build of benches/turns to use instead of a new build.
# Usage: scripts/checks/instructions.sh [--update] [PATH...]    (--update rewrites the file; the default is all paths)
set -euo pipefail
cd "$(dirname "$0")/../.."

margin_percent=3 times=10000 committed=benches/turns/instructions.txt updates=0
if [[ ${1:-} == --update ]]; then
    updates=1
    shift
fi
for path in "$@"; do
    if ! grep -q -- "^$path " "$committed"; then
        echo "usage: scripts/checks/instructions.sh [--update] [machine|store|cluster|forwarded]..." >&2
        exit 2
    fi
done
if ! command -v valgrind >/dev/null; then
    echo "valgrind is required to count instructions; install it" >&2
    exit 2
fi

turns=${TURNS:-target/instructions/release/turns}
if [[ ! -v TURNS ]]; then
    cargo build --release --locked -p raftyard-benches --no-default-features --bin turns --target-dir target/instructions
fi
mkdir -p target/instructions

failed=0
printf '%-11s%-12s%8s%12s%12s%10s\n' path "" groups committed counted change
while read -r path operation groups expected; do
    (($# == 0)) || [[ " $* " == *" $path "* ]] || continue
    out=target/instructions/$path-$operation-$groups.out heartbeats=0
    [[ $operation != heartbeats ]] || heartbeats=$times
    valgrind -q --tool=callgrind --toggle-collect="turns::measured_$operation*" --callgrind-out-file="$out" \
        "$turns" --path "$path" --groups "$groups" --writes "$times" --heartbeats "$heartbeats" >/dev/null
    counted=$(($(sed -n 's/^totals: //p' "$out") / times))
    change=$(awk "BEGIN { print ($counted / $expected - 1) * 100 }")
    printf '%-11s%-12s%8d%12d%12d%+8.1f %%\n' "$path" "$operation" "$groups" "$expected" "$counted" "$change"
    difference=$((counted > expected ? counted - expected : expected - counted))
    if ((updates)); then
        sed -i "s/^$path $operation $groups .*/$path $operation $groups $counted/" "$committed"
    elif ((difference * 100 > expected * margin_percent)); then
        failed=1
    fi
done < <(grep -v '^#' "$committed")
if ((failed)); then
    echo "a count changed by more than $margin_percent %; if that is intended, run scripts/checks/instructions.sh --update" >&2
fi
exit "$failed"
