#!/usr/bin/env bash
# Raftyard and its rivals in interleaved rounds; benches/rivals/README.md says how each is set.
# Usage: scripts/rivals.sh [--help]
set -euo pipefail

PYTHONPATH="$(dirname "$0")/../benches/rivals" exec python3 -B -m runner "$@"
