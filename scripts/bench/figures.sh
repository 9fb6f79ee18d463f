#!/usr/bin/env bash
# Builds the benchmarks once, measures them in interleaved rounds, and rewrites the tables of docs/performance.md, the chart and
# the README's headline. The subjects `networks` and `bottlenecks` need root.
# Usage: scripts/bench/figures.sh [OPTION..] [SUBJECT..]    (see --help)
set -euo pipefail

benches=$(realpath "$(dirname "$0")/../../benches")
PYTHONPATH="$benches:$benches/rivals" exec python3 -B -m figures "$@"
