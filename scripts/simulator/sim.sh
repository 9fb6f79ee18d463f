#!/usr/bin/env bash
# Runs the simulator on a range of seeds, and stops at the first violation.
# Usage: scripts/simulator/sim.sh [--partitions|--corruption|--load|--recovery] [A..B] [MINUTES]
# The default is 0..50000 without a time limit, which takes about 80 minutes on two cores.
set -euo pipefail
cd "$(dirname "$0")/../.."

kind=()
if [[ ${1:-} == --partitions || ${1:-} == --corruption || ${1:-} == --load || ${1:-} == --recovery ]]; then
    kind=("$1")
    shift
fi
seeds="${1:-0..50000}"
minutes=()
if [[ $# -gt 1 ]]; then
    minutes=(--minutes "$2")
fi
exec cargo run -p raftyard-sim --release --locked -- sim "${kind[@]}" --seeds "$seeds" "${minutes[@]}"
