#!/usr/bin/env bash
# Checks the status page of a Cluster in a browser, with real nodes and with the page of 100,000 partitions. The nodes
# split, drain, freeze and fail, and the test includes a proxy, a corrupt store and a full disk.
# Needs Node.js 26, unshare with user namespaces, and chromium on the PATH or in CHROMIUM.
# The volume of target must not be nearly full, because the nodes would report low_space.
# Leaves screenshots in target/page.
# Usage: scripts/pages/cluster_page.sh [PROGRAM]
# PROGRAM has the flags and the protocol of examples/ranges, which is the default, and keeps its store in DIR/data.
set -euo pipefail
program=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."

out=$PWD/target/page
CHROMIUM=${CHROMIUM:-$(command -v chromium)} || { echo "install chromium, or set CHROMIUM to a browser" >&2; exit 1; }
mkdir -p "$out"
npm install --silent --no-audit --prefix "$out" playwright-core@1.66.1

if [[ -z $program ]]; then
    cargo build --locked -p raftyard-ranges-example --bin ranges
    program=${CARGO_TARGET_DIR:-target}/debug/ranges
fi
PAGE_FILE=$out/cluster-large.html cargo test --profile dev --locked -p raftyard-cluster --features metrics --lib \
    write_the_page_of_a_large_cluster -- --ignored
NODE_PATH=$out/node_modules node scripts/pages/cluster_page.cjs "$CHROMIUM" "$program" "$out"
