#!/usr/bin/env bash
# The example's storage engine on a cluster that changes under load: nodes are killed, lose their disks and are followed by others, groups get other
# members. After every few troubles all replicas are compared with what clients were told.
# Usage: scripts/churn.sh [KILLS [SEED]]    (default 200 and 1; about a second a kill)
set -euo pipefail
cd "$(dirname "$0")/.."

kills="${1:-200}" seed="${2:-1}"
if ! [[ "$kills" =~ ^[1-9][0-9]*$ && "$seed" =~ ^[0-9]+$ ]]; then
    echo "usage: scripts/churn.sh [KILLS [SEED]]; both are numbers, not '$kills' and '$seed'" >&2
    exit 2
fi
RAFTYARD_CHURN_KILLS="$kills" RAFTYARD_CHURN_SEED="$seed" exec cargo test --locked --test kill -- \
    --exact --nocapture --ignored --test-threads=1 engines_keep_everything_while_nodes_come_and_go
