#!/usr/bin/env bash
# Benchmarks Raftyard and its rivals in interleaved rounds. benches/rivals/README.md describes their settings.
# Usage: scripts/bench/rivals.sh [--help]
set -euo pipefail

PYTHONPATH="$(dirname "$0")/../../benches/rivals" exec python3 -B -m runner "$@"
