#!/usr/bin/env bash
# Exercises the lifecycle of a cluster under load. Nodes in network namespaces are upgraded, rolled back, added, killed, wiped,
# drained and removed, and the cluster is backed up and restored. Checks every acknowledged write, and prints how long each step
# kept clients waiting.
# Needs root, iproute2 and Python. RAFTYARD and RAFTYARD_OLD name the two binaries. By default, the script builds this tree and
# the first release.
# Usage: scripts/lifecycle.sh [--minutes 60] [--seed 1] [--ballast-mb 30]
set -euo pipefail
cd "$(dirname "$0")/.."

first_release=b7ac2c5
work=$PWD/target/lifecycle
mkdir -p "$work"

if [[ -z ${RAFTYARD:-} ]]; then
    cargo build --release --locked
    RAFTYARD=target/release/raftyard
fi
if [[ -z ${RAFTYARD_OLD:-} ]]; then
    git archive --prefix="$first_release/" "$first_release" | tar -x -C "$work"
    cargo build --release --locked --manifest-path "$work/$first_release/Cargo.toml" --bin raftyard
    RAFTYARD_OLD=$work/$first_release/target/release/raftyard
fi
[[ -x $work/venv/bin/pip ]] || python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check redis==8.2.1

# The namespaces ensure that the network and all processes disappear when the script exits.
exec unshare --net --pid --fork --kill-child --mount-proc "$work/venv/bin/python" -B tests/lifecycle/rounds.py \
    --new "$RAFTYARD" --old "$RAFTYARD_OLD" --work "$work" "$@"
