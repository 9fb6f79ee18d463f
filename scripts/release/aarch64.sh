#!/usr/bin/env bash
# Runs the tests of node/ and storage/ for aarch64 under qemu-user. The emulator lacks io_uring, so the nodes fall back
# to epoll. It keeps the host's memory ordering and page size, so it cannot find bugs that depend on those. The log's
# tests on the simulated disk come last, and are very slow under emulation.
# Needs Linux 6.7 or later, Rust's target aarch64-unknown-linux-gnu, and Debian's gcc-aarch64-linux-gnu and qemu-user.
# Usage: scripts/release/aarch64.sh [ARGUMENT OF cargo test..]
set -euo pipefail
cd "$(dirname "$0")/../.."

# Some tests start their own binary again, so the kernel must know the emulator. Register it in private namespaces.
if [[ ! -v RAFTYARD_IN_NAMESPACE ]]; then
    RAFTYARD_IN_NAMESPACE=1 exec unshare --map-root-user --mount bash scripts/release/aarch64.sh "$@"
fi

emulator=$(command -v qemu-aarch64) || {
    echo "qemu-aarch64 is not installed; install the package qemu-user" >&2
    exit 2
}

# The rule matches the machine and the version in an ELF header.
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
printf '%s\n' ':aarch64:M:18:\xb7\x00\x01\x00\x00\x00::'"$emulator:" >/proc/sys/fs/binfmt_misc/register

# A CPU without pointer authentication is much faster to emulate.
export QEMU_CPU=cortex-a72 QEMU_LD_PREFIX=/usr/aarch64-linux-gnu
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-2}

exec cargo test --locked --no-fail-fast --target aarch64-unknown-linux-gnu -p raftyard-storage -p raftyard-node \
    --lib --test integration "$@"
