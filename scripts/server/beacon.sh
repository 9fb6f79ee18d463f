#!/usr/bin/env bash
# Runs longer tests of the beacon than `cargo test` does.
# Usage: scripts/server/beacon.sh seeds [A..B]     simulated clusters (default 0..10000, minutes)
#        scripts/server/beacon.sh kills [TIMES]    three processes, one killed each second (default 120)
#        scripts/server/beacon.sh python [RAFTYARD]    interoperation with Python members; installs grpcio into target/
set -euo pipefail
cd "$(dirname "$0")/../.."

# These versions are known to work. Newer versions should work too.
PACKAGES=(grpcio==1.86.1 grpcio-tools==1.86.1)

case "${1:-}" in
seeds)
    RAFTYARD_BEACON_SEEDS="${2:-0..10000}" exec cargo test --release -p raftyard-beacon --lib --locked -- \
        --nocapture simulation::
    ;;
kills)
    RAFTYARD_BEACON_KILLS="${2:-120}" exec cargo test -p raftyard-cli --test integration --locked -- \
        --exact --nocapture beacon::kills::confirmed_publications_survive_killed_processes
    ;;
python)
    venv=target/beacon-python
    bash scripts/venv.sh "$venv" "${PACKAGES[@]}"
    if [[ -z "${2:-}" ]]; then
        cargo build -p raftyard-cli --bin raftyard --locked
    fi
    exec "$venv/bin/python" tests/beacon_interop/python_members.py "${2:-target/debug/raftyard}"
    ;;
*)
    sed -n '2,5s/^# //p' "$0" >&2
    exit 2
    ;;
esac
