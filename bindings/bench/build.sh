#!/usr/bin/env bash
# Builds the benchmarks of the bindings and of the ready-made stores, with an optimised library. The subjects `bindings`
# and `stores` of scripts/bench/figures.sh run this script and the programs.
# Usage: bindings/bench/build.sh DIRECTORY
set -euo pipefail
programs=$(realpath -m "${1:?usage: bindings/bench/build.sh DIRECTORY}")
cd "$(dirname "$0")/../.."

release=${CARGO_TARGET_DIR:-target}/release
export CARGO_PROFILE_RELEASE_LTO=${CARGO_PROFILE_RELEASE_LTO:-thin}
cargo build --release --locked -p raftyard-c -p raftyard-lsm --lib --example bench-rust --example store_bench
RAFTYARD_ARCHIVE=$release/libraftyard_c.a bindings/install.sh "$programs/prefix"
export PKG_CONFIG_PATH=$programs/prefix/lib/pkgconfig CMAKE_PREFIX_PATH=$programs/prefix

cp "$release/examples/bench-rust" "$programs/rust"
cp "$release/examples/store_bench" "$programs/store-rust"

read -ra flags < <(pkg-config --cflags --libs raftyard)
cc -std=gnu23 -O2 bindings/bench/bench.c "${flags[@]}" -o "$programs/c"
cmake -S bindings/cpp -B "$programs/cmake"
cmake --build "$programs/cmake" --parallel "$(nproc)" --target bench store-bench
cp "$programs/cmake/bench" "$programs/cpp"
cp "$programs/cmake/store-bench" "$programs/store-cpp"

# Go's cache ignores the header and the output of pkg-config, but not this variable.
CGO_CPPFLAGS=-DRAFTYARD_INSTALLATION=$(sha256sum "$programs/prefix/include/raftyard.h" | cksum | cut -d ' ' -f 1)
export CGO_CPPFLAGS
go -C bindings/go build -o "$programs/go" ./cmd/bench
go -C bindings/go/pebblestore build -tags external_libzstd -o "$programs/store-go" ./cmd/storebench
