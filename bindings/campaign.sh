#!/usr/bin/env bash
# Runs the campaign of scripts/cluster/splits.sh against another program that has the flags and the protocol of the
# ranges example.
# Usage: bindings/campaign.sh PROGRAM [OPERATIONS] [SEED]    (default: 1000 splits and merges, seed 1)
set -euo pipefail
program=$(realpath -e "${1:?usage: bindings/campaign.sh PROGRAM [OPERATIONS] [SEED]}")
cd "$(dirname "$0")/.."

# Selecting the whole workspace reuses the build of the other tests.
RANGES_PROGRAM=$program RANGES_OPERATIONS="${2:-1000}" RANGES_SEED="${3:-1}" \
    exec cargo test --quiet --workspace --locked --test processes -- --nocapture no_write_is_lost
