#!/usr/bin/env bash
# Runs the tests of the RocksDB store against another version of RocksDB, which micromamba installs from conda-forge
# under target/. With `compile`, it only compiles the store and its benchmark.
# ROCKSDB_PREFIX names an existing installation of RocksDB instead.
# If pkg-config finds no libraftyard, the tests first build it under target/.
# Usage: bindings/cpp/test-rocksdb.sh [test|compile] [VERSION]    (default: test, version 11.8)
set -euo pipefail

action=${1:-test}
version=${2:-11.8}
if [[ ! $action =~ ^(test|compile)$ ]]; then
    echo "usage: bindings/cpp/test-rocksdb.sh [test|compile] [VERSION]" >&2
    exit 2
fi

root=$(realpath "$(dirname "$0")/../..")
build=$root/target/bindings/rocksdb-$version
rocksdb=$(realpath -m "${ROCKSDB_PREFIX:-$build/rocksdb}")
mkdir -p "$build"
if [[ ! -v ROCKSDB_PREFIX && ! -d $rocksdb/include/rocksdb ]]; then
    micromamba create --quiet --yes --prefix "$rocksdb" --override-channels --channel conda-forge "rocksdb=$version"
fi

# Naming a header prevents a silent fallback to the system's RocksDB.
cd "$root/bindings/cpp"
compile=("${CXX:-c++}" -std=c++23 -Wall -Wextra -Werror -Iinclude -isystem "$rocksdb/include"
    -include "$rocksdb/include/rocksdb/version.h")
if [[ $action == compile ]]; then
    exec "${compile[@]}" -I../c/include -fsyntax-only store_bench/main.cpp
fi

if ! pkg-config --exists raftyard; then
    "$root/bindings/install.sh" "$build/prefix" >/dev/null
    export PKG_CONFIG_PATH=$build/prefix/lib/pkgconfig
fi
read -ra flags < <(pkg-config --cflags --libs raftyard gtest_main)

# All tests of the store form one translation unit, so that the headers are compiled only once.
grep -lE '"(script_store|damage).hpp"' tests/*.cpp | sed 's/.*/#include "&"/' |
    "${compile[@]}" -x c++ - -o "$build/tests" -L"$rocksdb/lib" -Wl,-rpath,"$rocksdb/lib" -lrocksdb "${flags[@]}"

# The logs need a filesystem with direct I/O, which /tmp may not be.
TMPDIR=$build "$build/tests" --gtest_brief=1
