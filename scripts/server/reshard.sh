#!/usr/bin/env bash
# Reshards a cluster of three servers repeatedly under load, while its processes are killed with SIGKILL. Fails if a key is lost, if the
# clients' history is not linearizable, or if replicas differ.
# Usage: scripts/server/reshard.sh [ROUNDS] [SEED]    (default: 100 reshardings, seed 1)
set -euo pipefail
cd "$(dirname "$0")/../.."

RAFTYARD_ROUNDS="${1:-100}" RAFTYARD_SEED="${2:-1}" \
    exec cargo test --workspace --locked --test integration -- --nocapture resharding::the_history_is_linearizable
