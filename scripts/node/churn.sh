#!/usr/bin/env bash
# Runs the example's storage engine under load on a changing cluster. Nodes are killed, lose their disks and are replaced, and
# groups change members. After every few disruptions, all replicas are compared with the acknowledged writes.
# Usage: scripts/node/churn.sh [KILLS [SEED]]    (default 200 and 1; about one second per kill)
set -euo pipefail
cd "$(dirname "$0")/../.."

kills="${1:-200}" seed="${2:-1}"
if ! [[ "$kills" =~ ^[1-9][0-9]*$ && "$seed" =~ ^[0-9]+$ ]]; then
    echo "usage: scripts/node/churn.sh [KILLS [SEED]]; both must be numbers, not '$kills' and '$seed'" >&2
    exit 2
fi
RAFTYARD_CHURN_KILLS="$kills" RAFTYARD_CHURN_SEED="$seed" exec cargo test --locked -p raftyard-node --test integration -- \
    --exact --nocapture --ignored --test-threads=1 crashes::engines_lose_no_writes_while_nodes_are_killed_and_replaced
