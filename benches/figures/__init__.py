"""Measures the figures of docs/performance.md and README.md, and writes them there.

scripts/bench/figures.sh starts it."""
