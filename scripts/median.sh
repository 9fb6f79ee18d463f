#!/usr/bin/env bash
# Prints the median of one figure over several JSON reports of the benchmark. The figure is the N-th occurrence of KEY.
# Usage: scripts/median.sh KEY N FILE..
set -euo pipefail

key="$1" nth="$2"
shift 2
# The JSON has one number per line.
for file in "$@"; do
    grep -E "^ *\"$key\":" "$file" | sed -n "${nth}p" | grep -oE '[0-9]+(\.[0-9]+)?' | tail -1
done | sort -n | awk '{v[NR] = $1} END {print (NR % 2) ? v[(NR + 1) / 2] : (v[NR / 2] + v[NR / 2 + 1]) / 2}'
