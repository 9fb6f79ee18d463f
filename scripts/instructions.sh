#!/usr/bin/env bash
# Counts the instructions per proposal and per heartbeat (benches/turns under valgrind). Fails if a count differs from
# benches/turns/instructions.txt by more than the margin. The counts are reproducible on a busy host; the margin allows for
# other C libraries and processors. Another compiler or architecture may need new numbers.
# Usage: scripts/instructions.sh [--update]    (--update rewrites the file)
set -euo pipefail
cd "$(dirname "$0")/.."

margin_percent=3 times=10000 committed=benches/turns/instructions.txt
if [[ "${1:---update}" != --update ]]; then
    echo "usage: scripts/instructions.sh [--update]" >&2
    exit 2
fi
if ! command -v valgrind >/dev/null; then
    echo "valgrind is required to count instructions; install it" >&2
    exit 2
fi

# With several codegen units, unrelated changes would affect inlining.
CARGO_INCREMENTAL=0 CARGO_PROFILE_RELEASE_LTO=thin CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1 CARGO_PROFILE_RELEASE_DEBUG=false \
    cargo build --release --locked -p raftyard-benches --no-default-features --bin turns --target-dir target/instructions

failed=0 out=target/instructions/callgrind.out
printf '%-12s%8s%12s%12s%10s\n' "" groups committed counted change
while read -r operation groups expected; do
    valgrind -q --tool=callgrind --toggle-collect="*measured_$operation" --callgrind-out-file="$out" \
        target/instructions/release/turns --groups "$groups" --writes "$times" --heartbeats "$times" >/dev/null
    counted=$(($(sed -n 's/^totals: //p' "$out") / times))
    change=$(awk "BEGIN { print ($counted / $expected - 1) * 100 }")
    printf '%-12s%8d%12d%12d%+8.1f %%\n' "$operation" "$groups" "$expected" "$counted" "$change"
    difference=$((counted > expected ? counted - expected : expected - counted))
    if (($# > 0)); then
        sed -i "s/^$operation $groups .*/$operation $groups $counted/" "$committed"
    elif ((difference * 100 > expected * margin_percent)); then
        failed=1
    fi
done < <(grep -v '^#' "$committed")
if ((failed)); then
    echo "a count changed by more than $margin_percent %; if that is intended, run scripts/instructions.sh --update" >&2
fi
exit "$failed"
