#!/usr/bin/env bash
# Checks the status page in a browser, with three real nodes and with a node of 100,000 groups. It covers the dark and light
# themes, and wide and narrow windows. It also checks the status page of the library.
# Needs Node.js 26, and chromium on the PATH or in CHROMIUM. Leaves screenshots in target/page.
# Usage: scripts/pages/page.sh
set -euo pipefail
cd "$(dirname "$0")/../.."

out=$PWD/target/page
CHROMIUM=${CHROMIUM:-$(command -v chromium)} || { echo "install chromium, or set CHROMIUM to a browser" >&2; exit 1; }
mkdir -p "$out"
npm install --silent --no-audit --prefix "$out" playwright-core@1.66.1

cargo build --locked --bin raftyard
PAGE_FILE=$out/large.html cargo test --profile dev --locked -p raftyard-server --lib a_hundred_thousand_groups -- --ignored --nocapture
PAGE_FILE=$out/library.html cargo test --workspace --locked --test integration the_page_shows_a_failed_group
NODE_PATH=$out/node_modules node scripts/pages/page.cjs "$CHROMIUM" target/debug/raftyard "$out"
