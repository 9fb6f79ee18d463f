#!/usr/bin/env bash
# Runs cargo-mutants on a random sample of the mutants in the code for heartbeats, restarts and moves. A mutant that is
# reported as MISSED needs a test, unless it cannot change behaviour or its line can be deleted.
#
# The same seed draws the same sample from the same sources with the same version of cargo-mutants.
# cargo-mutants itself skips test code.
# cargo-mutants 27.1 does not apply name filters to mutants that delete a struct field, so it adds all of those to the
# sample.
#
# Usage: scripts/simulator/mutants.sh SEED SIZE [OPTION..]
#   The options are passed to cargo-mutants. For example, --list prints the sample without testing it.
#   Set RAFTYARD_TEST_ENGINES=1 to run the tests with engines instead of in-memory state machines.
# Requires: cargo install cargo-mutants --locked
set -euo pipefail
cd "$(dirname "$0")/../.."

if (($# < 2)) || [[ ! "$1" =~ ^[0-9]+$ || ! "$2" =~ ^[1-9][0-9]*$ ]]; then
    echo "usage: scripts/simulator/mutants.sh SEED SIZE [OPTION..]; SEED is a number and SIZE is a number above zero" >&2
    exit 2
fi
seed=$1 size=$2
shift 2

scope=(
    --package raftyard-runtime --no-default-features
    --file 'runtime/src/core/liveness/**' --file 'runtime/src/core/lifecycle/**' --file runtime/src/core/group/replica/coalescing.rs
    --file 'runtime/src/core/event_loop/{opening,recovery,replacement,moves}.rs' --file runtime/src/core/group/scheduling.rs
    --file runtime/src/core/operations/failure.rs --file runtime/src/core/operations/removal.rs
)
mutants=$(cargo mutants "${scope[@]}" --list --line-col=true --colors never)

# Sorting by a hash of the seed and the name shuffles the names.
sample=$(
    while IFS= read -r name; do
        echo "$(sha256sum <<<"$seed $name" | cut -c1-16) $name"
    done <<<"$mutants" | LC_ALL=C sort | sed -n "1,${size}p" | cut -d' ' -f2-
)

filters=()
while IFS= read -r pattern; do
    filters+=(--re "^$pattern\$")
done < <(sed -E 's/[][\\.*+?(){}|^$]/\\&/g' <<<"$sample")

# Some mutants allocate memory in an endless loop. The limit is in KiB, per process.
ulimit -v $((8 << 20))
exec cargo mutants "${scope[@]}" "${filters[@]}" --output target --cargo-arg=--lib --cargo-arg=--test=core "$@"
