#!/usr/bin/env bash
# Generates include/raftyard.h from the Rust source. With --check, it only fails if the committed header is stale.
# Usage: bindings/c/header.sh [--check]
set -euo pipefail
cd "$(dirname "$0")"

tools=../../target/cbindgen
[[ -x $tools/bin/cbindgen ]] || cargo install --quiet --debug --locked --root "$tools" cbindgen@0.29.4
header=$("$tools/bin/cbindgen" --quiet --config cbindgen.toml src/lib.rs)
if [[ ${1:-} != --check ]]; then
    echo "$header" >include/raftyard.h
elif ! diff -u include/raftyard.h - <<<"$header"; then
    echo "include/raftyard.h is stale; run bindings/c/header.sh" >&2
    exit 1
fi
