#!/usr/bin/env bash
# Runs the kill -9 campaign. Three node processes with three cores each run under load. One, two or all three are killed while
# groups move between cores, and while they start with a different core count. Every 20 rounds, the campaign starts from scratch
# with the next seed. It runs twice: with mixed I/O drivers that change at each restart, and with one driver.
# Usage: scripts/node/kill.sh [ROUNDS [SEED]]    (default 200 and 1; the tests run 20)
set -euo pipefail
cd "$(dirname "$0")/../.."

rounds="${1:-200}" seed="${2:-1}"
if ! [[ "$rounds" =~ ^[1-9][0-9]*$ && "$seed" =~ ^[0-9]+$ ]]; then
    echo "usage: scripts/node/kill.sh [ROUNDS [SEED]]; both must be numbers, not '$rounds' and '$seed'" >&2
    exit 2
fi
RAFTYARD_KILL_ROUNDS="$rounds" RAFTYARD_KILL_SEED="$seed" exec cargo test --locked -p raftyard-node --test integration -- \
    --nocapture --test-threads=1 crashes::nothing_acknowledged_is_lost_when_
