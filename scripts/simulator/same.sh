#!/usr/bin/env bash
# Checks that two builds of the simulator behave identically on the same seeds, as they must after a pure refactoring. Compares
# the event counts over all seeds, and the full traces of the first three seeds.
# Usage: scripts/simulator/same.sh OLD NEW [A..B]    (two binaries; default 0..500, about two minutes on two cores)
# RENAMED='s/Old/New/g' is a sed script that maps names in the old traces to their new names.
set -euo pipefail

old="$1" new="$2" seeds="${3:-0..500}" renamed="${RENAMED:-}"
dir="$(mktemp -d)"
trap 'rm -r "$dir"' EXIT

compare() {
    diff "$dir/old" "$dir/new" >"$dir/diff" || { echo "$1 differ, first here:"; head -5 "$dir/diff"; exit 1; }
}

first="${seeds%%..*}"
for seed in "$first" $((first + 1)) $((first + 2)); do
    "$old" trace --seed "$seed" --lines 1000000 | sed "$renamed" >"$dir/old"
    "$new" trace --seed "$seed" --lines 1000000 >"$dir/new"
    compare "the traces of seed $seed"
done
for build in old new; do
    # Skip the first line, which contains the elapsed time. Violations are compared like any other output.
    { "${!build}" sim --seeds "$seeds" --all 2>/dev/null || true; } | tail -n +2 >"$dir/$build"
    [[ -s $dir/$build ]] || { echo "${!build} printed no counts for seeds $seeds"; exit 1; }
done
compare "the counts of seeds $seeds"
echo "seeds $seeds: identical"
