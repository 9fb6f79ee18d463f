#!/usr/bin/env bash
# Builds the benchmark in each language, with an optimised library. `scripts/figures.sh bindings` runs this script and the programs.
# Usage: bindings/bench/build.sh DIRECTORY
set -euo pipefail
programs=$(realpath -m "${1:?usage: bindings/bench/build.sh DIRECTORY}")
cd "$(dirname "$0")/../.."

release=${CARGO_TARGET_DIR:-target}/release
CARGO_PROFILE_RELEASE_LTO=thin cargo build --release --locked -p raftyard-c --lib --example bench-rust
RAFTYARD_ARCHIVE=$release/libraftyard_c.a bindings/install.sh "$programs/prefix"
export PKG_CONFIG_PATH=$programs/prefix/lib/pkgconfig CMAKE_PREFIX_PATH=$programs/prefix

cp "$release/examples/bench-rust" "$programs/rust"
read -ra flags < <(pkg-config --cflags --libs raftyard)
cc -O2 bindings/bench/bench.c "${flags[@]}" -o "$programs/c"
cmake -S bindings/cpp -B "$programs/cmake"
cmake --build "$programs/cmake" --target bench
cp "$programs/cmake/bench" "$programs/cpp"
# Go's cache ignores the header and the output of pkg-config, but not this variable.
CGO_CPPFLAGS=-DRAFTYARD_INSTALLATION=$(sha256sum "$programs/prefix/include/raftyard.h" | cksum | cut -d ' ' -f 1) \
    go -C bindings/go build -o "$programs/go" ./cmd/bench
