#!/usr/bin/env bash
# Builds the C++ and Go examples, and runs the commands of the runbooks against them with scripts/cluster/runbooks.py.
# RAFTYARD names a build of the raftyard command, and RAFTYARD_ARCHIVE a libraftyard_c.a.
# Both default to new release builds.
# Usage: bindings/runbooks.sh [cpp|go]...    (default: both)
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")
build=$root/target/bindings/runbooks

(($#)) || set -- cpp go
for language in "$@"; do
    if [[ ! $language =~ ^(cpp|go)$ ]]; then
        echo "usage: bindings/runbooks.sh [cpp|go]..." >&2
        exit 2
    fi
done

if [[ ! -v RAFTYARD ]]; then
    cargo build --release --locked --manifest-path "$root/Cargo.toml" --bin raftyard
    RAFTYARD=${CARGO_TARGET_DIR:-$root/target}/release/raftyard
fi
"$root/bindings/install.sh" "$build/prefix" >/dev/null
export PKG_CONFIG_PATH=$build/prefix/lib/pkgconfig CMAKE_PREFIX_PATH=$build/prefix

for language in "$@"; do
    if [[ $language == cpp ]]; then
        program=$build/cpp/rocks-ranges
        cmake -S "$root/bindings/cpp" -B "$build/cpp" -DCMAKE_BUILD_TYPE=None -DCMAKE_UNITY_BUILD=ON >/dev/null
        cmake --build "$build/cpp" --target rocks-ranges
    else
        program=$build/pebbledb
        # Go's cache ignores the header and the output of pkg-config, but not this flag.
        installation=$(sha256sum "$build/prefix/include/raftyard.h" | cksum | cut -d ' ' -f 1)
        export CGO_CPPFLAGS=-DRAFTYARD_INSTALLATION=$installation
        go -C "$root/bindings/go/examples/pebbledb" build -o "$program"
    fi

    python3 "$root/scripts/cluster/runbooks.py" "$RAFTYARD" "$program"
done
