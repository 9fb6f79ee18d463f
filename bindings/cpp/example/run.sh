#!/usr/bin/env bash
# Builds the example database on RocksDB, and runs it. If pkg-config finds no libraftyard, the script first builds it under target/.
# Usage: bindings/cpp/example/run.sh [ARGUMENTS]    (default: a demonstration; --help lists the arguments)
set -euo pipefail

root=$(realpath "$(dirname "$0")/../../..")
build=$root/target/bindings/cpp-example
if ! { command -v cmake && command -v "${CXX:-c++}" && pkg-config --exists rocksdb cpp-httplib; } &>/dev/null; then
    echo "a build tool or a library is missing; install GCC 16 and CMake 4.4, and on Debian, run:" \
        "sudo apt-get install make pkg-config librocksdb-dev libcpp-httplib-dev" >&2
    exit 1
fi
if ! prefix=$(pkg-config --variable=prefix raftyard 2>/dev/null); then
    prefix=$build/prefix
    "$root/bindings/install.sh" "$prefix" >/dev/null
fi
cmake -S "$root/bindings/cpp" -B "$build" -Draftyard_DIR="$prefix/lib/cmake/raftyard" >/dev/null
cmake --build "$build" --target rocks-ranges --parallel "$(nproc)" >&2
exec "$build/rocks-ranges" "$@"
