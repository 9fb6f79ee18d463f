#!/usr/bin/env bash
# Exercises the lifecycle of a cluster under load. Nodes in network namespaces are restarted, added, killed, wiped,
# drained and removed, and the cluster is backed up and restored. Checks every acknowledged write, and prints how long each step
# kept clients waiting.
# Needs root, iproute2 and Python 3.15. RAFTYARD names the binary. By default, the script builds this tree.
# Usage: scripts/server/lifecycle.sh [--minutes 60] [--seed 1] [--ballast-mb 30]
set -euo pipefail
cd "$(dirname "$0")/../.."

work=$PWD/target/lifecycle
mkdir -p "$work"

if [[ -z ${RAFTYARD:-} ]]; then
    cargo build --release --locked
    RAFTYARD=target/release/raftyard
fi
bash scripts/venv.sh "$work/venv" redis==8.2.1

# The namespaces ensure that the network and all processes disappear when the script exits.
exec unshare --net --pid --fork --kill-child --mount-proc "$work/venv/bin/python" -B tests/lifecycle/rounds.py \
    --program "$RAFTYARD" --work "$work" "$@"
