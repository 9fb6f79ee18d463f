#!/usr/bin/env bash
# Runs redis-benchmark against three nodes and against one Redis that fsyncs every write, in interleaved rounds.
# Needs Debian's redis-server and redis-tools.
# Usage: scripts/bench/redis_benchmark.sh [--help]
set -euo pipefail

exec python3 -B "$(dirname "$0")/../../tests/clients/benchmark.py" "$@"
