#!/usr/bin/env bash
# Installs a debug build of libraftyard under target/, and lints and tests the bindings with it.
# Needs GCC 16, CMake 4.4, pkg-config, OpenSSL's command, RocksDB (librocksdb-dev), zstd (libzstd-dev),
# cpp-httplib (libcpp-httplib-dev), GoogleTest and Go.
# Usage: bindings/test.sh [c|cpp|go]...    (default: all)
set -euo pipefail
cd "$(dirname "$0")/.."

(($#)) || set -- c cpp go
for language in "$@"; do
    if [[ ! $language =~ ^(c|cpp|go)$ ]]; then
        echo "usage: bindings/test.sh [c|cpp|go]..." >&2
        exit 2
    fi
done

# Selecting the whole workspace reuses the build of the Rust tests.
archive=$(cargo build --workspace --locked --profile test --lib --test processes --message-format json-render-diagnostics |
    grep -o '[^"]*/libraftyard_c\.a')
prefix=$PWD/target/bindings/prefix
rm -rf "$prefix"
RAFTYARD_ARCHIVE=$archive bindings/install.sh "$prefix" >/dev/null

# The logs need a filesystem with direct I/O, which /tmp may not be.
export PKG_CONFIG_PATH=$prefix/lib/pkgconfig CMAKE_PREFIX_PATH=$prefix TMPDIR=$PWD/target/bindings/tmp
mkdir -p "$TMPDIR"
for language in "$@"; do
    began=$SECONDS
    bash "bindings/$language/test.sh"
    echo "== the tests of bindings/$language have passed in $((SECONDS - began)) s"
done
