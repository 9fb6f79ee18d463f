#!/usr/bin/env bash
# Upgrades three processes of the ranges example from the previous release, one at a time, while they serve writes, splits and
# merges. One node is rolled back on the way. Fails if an acknowledged write is lost, or if any write is applied twice.
# RANGES_OLD names the previous release's program. By default, the script builds it from this repository's history.
# Usage: scripts/upgrade_partitions.sh
set -euo pipefail
cd "$(dirname "$0")/.."

previous_release=92ac3ab3
work=$PWD/target/upgrade

if [[ -z ${RANGES_OLD:-} ]]; then
    mkdir -p "$work"
    git archive --prefix="$previous_release/" "$previous_release" | tar -x -C "$work"
    cargo build --locked --manifest-path "$work/$previous_release/Cargo.toml" --target-dir "$work/target" \
        -p raftyard-ranges-example --bin ranges
    export RANGES_OLD=$work/target/debug/ranges
fi
exec cargo test --locked -p raftyard-ranges-example --test processes -- --ignored --nocapture a_rolling_upgrade
