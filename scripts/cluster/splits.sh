#!/usr/bin/env bash
# Splits and merges the partitions of the ranges example under load, while its four processes are killed with SIGKILL. Fails if an
# acknowledged write is lost, or if any write is applied twice.
# Usage: scripts/cluster/splits.sh [OPERATIONS] [SEED]    (default: 1000 splits and merges, seed 1)
set -euo pipefail
cd "$(dirname "$0")/../.."

RANGES_OPERATIONS="${1:-1000}" RANGES_SEED="${2:-1}" \
    exec cargo test --release --locked -p raftyard-ranges-example --test processes -- --nocapture no_write_is_lost
