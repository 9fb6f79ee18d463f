#!/usr/bin/env bash
# Runs five processes with the store of the ranges example under one lasting fault after another: a store that fails, hangs, is slow or
# is full, one-way and partial partitions, and a wrong address. Fails if the cluster does not serve and repair itself during a fault,
# if an acknowledged write is lost, or if any write is applied twice.
# Usage: scripts/cluster/repair.sh [MINUTES] [SEED]    (default: 30 minutes, seed 1)
set -euo pipefail
cd "$(dirname "$0")/../.."

RANGES_SECONDS=$((${1:-30} * 60)) RANGES_SEED="${2:-1}" \
    exec cargo test --release --locked -p raftyard-ranges-example --test processes -- --nocapture during_lasting_faults
