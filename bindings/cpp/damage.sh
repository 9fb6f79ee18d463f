#!/usr/bin/env bash
# In each round, damages one file of a three-node cluster on RocksDB, and then reads, writes, backs up and moves the data. Fails if a
# result is wrong, or if a step still fails after two minutes. Each round has the next seed, which fixes its choices but not its timing.
# If pkg-config finds no libraftyard, the script first builds it under target/. DAMAGE_VERBOSE=1 shows the logs of the nodes.
# Usage: bindings/cpp/damage.sh [ROUNDS] [SEED] [JOBS]    (default: 200 rounds, seed 1, 4 rounds at a time)
set -euo pipefail

rounds=${1:-200}
first_seed=${2:-1}
jobs=${3:-4}

root=$(realpath "$(dirname "$0")/../..")
build=$root/target/bindings/cpp-damage
if ! prefix=$(pkg-config --variable=prefix raftyard 2>/dev/null); then
    prefix=$build/prefix
    "$root/bindings/install.sh" "$prefix" >/dev/null
fi

cmake -S "$root/bindings/cpp" -B "$build" -Draftyard_DIR="$prefix/lib/cmake/raftyard" -DRAFTYARD_TESTS=ON \
    -DCMAKE_BUILD_TYPE=None >/dev/null
cmake --build "$build" --target damage >&2

run_round() {
    local output
    # The logs need a filesystem with direct I/O, which /tmp may not be.
    if output=$(TMPDIR=$build DAMAGE_ROUNDS=1 DAMAGE_SEED=$((first_seed + $1 - 1)) "$build/damage" --gtest_brief=1); then
        echo "round $1 of $rounds, $(grep ^seed <<<"$output")"
    else
        echo "round $1 has FAILED with exit code $?: $output"
        return 1
    fi
}

export -f run_round
export build rounds first_seed
seq "$rounds" | xargs -P "$jobs" -I {} bash -c "run_round {}"
echo "all $rounds rounds have passed"
