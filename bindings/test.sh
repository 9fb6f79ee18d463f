#!/usr/bin/env bash
# Installs a debug build of libraftyard under target/, and lints and tests the bindings with it.
# Needs GCC 16, CMake 4.4, pkg-config, OpenSSL's command, RocksDB (librocksdb-dev), zstd (libzstd-dev),
# cpp-httplib (libcpp-httplib-dev), GoogleTest and Go.
# Usage: bindings/test.sh [c|cpp|go]...    (default: all)
set -euo pipefail
cd "$(dirname "$0")/.."

(($#)) || set -- go cpp c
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

# Each language leaves a CPU idle for much of its time, so two of them run at once. The output appears when one ends.
test_language() {
    local log=target/bindings/$1.log began=$SECONDS result=passed

    echo "== testing bindings/$1, with the output in $log"
    bash "bindings/$1/test.sh" >"$log" 2>&1 || result=failed
    cat "$log"

    echo "== the tests of bindings/$1 have $result in $((SECONDS - began)) s"
    [[ $result == passed ]]
}
export -f test_language
# shellcheck disable=SC2016 # The new shell expands the argument.
printf '%s\n' "$@" | xargs --max-procs 2 --max-args 1 bash -c 'test_language "$1"' -
