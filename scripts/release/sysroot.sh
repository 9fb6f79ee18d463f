#!/usr/bin/env bash
# Builds a program that depends on Raftyard with all its features against another glibc, and runs it with that glibc.
# Usage: scripts/release/sysroot.sh SYSROOT
#
# SYSROOT has the layout of Debian on x86-64. To create it, unpack the packages libc6, libc6-dev, libgcc-s1 and
# linux-libc-dev of the release in question with `dpkg -x PACKAGE SYSROOT`, and run `ln -s usr/lib64 SYSROOT/lib64`.
set -euo pipefail
sysroot=$(realpath "${1:?usage: scripts/release/sysroot.sh SYSROOT}")
cd "$(dirname "$0")/../.."

repository=$PWD
triple=x86_64-unknown-linux-gnu
libraries=$sysroot/usr/lib/x86_64-linux-gnu
mkdir -p target/sysroot/src
cp Cargo.lock target/sysroot
cd target/sysroot
cat >Cargo.toml <<END
[package]
name = "dependent"
edition = "2024"

[dependencies]
raftyard = { path = "$repository", features = ["beacon", "executor", "metrics", "tls"] }

[workspace]
END
cp "$repository/examples/count.rs" src/main.rs

# With --target, the Rust flags do not apply to build scripts, which must run with the host's glibc.
export CFLAGS="--sysroot=$sysroot" RUSTFLAGS="-L $libraries"
for flag in "--sysroot=$sysroot" "-B$libraries" "-Wl,--dynamic-linker=$libraries/ld-linux-x86-64.so.2" \
    "-Wl,--disable-new-dtags,-rpath=$libraries"; do
    RUSTFLAGS+=" -C link-arg=$flag"
done
cargo build --target "$triple" --target-dir target
# Only the command line links all of the C code: Lua, mimalloc and ring.
cargo build --target "$triple" --target-dir target --manifest-path "$repository/tools/cli/Cargo.toml" --locked
programs=$PWD/target/$triple/debug

"$libraries/ld-linux-x86-64.so.2" --version | sed -n 1p
for program in dependent raftyard; do
    LD_TRACE_LOADED_OBJECTS=1 "$programs/$program" | grep -F "$libraries/libc.so.6"
done
rm -rf data
"$programs/dependent" | grep -Fx "1 so far"
"$programs/dependent" | grep -Fx "2 so far"
"$programs/raftyard" --version
echo "== passed"
