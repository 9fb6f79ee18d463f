#!/usr/bin/env bash
# The whole gate: format, lints, tests, documentation, and the builds that must stay possible.
# Usage: scripts/ci.sh
set -euo pipefail
cd "$(dirname "$0")/.."

# Everything is built once and runs once: what helps the next build, a debugger, or whoever runs it often costs more than it saves.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_TEST_DEBUG=false
export CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 CARGO_PROFILE_RELEASE_DEBUG=false

step() {
    local began=$SECONDS
    echo "== $*"
    "$@"
    echo "== $((SECONDS - began)) s"
}

step cargo fmt --all --check
step bash scripts/lint.sh
step cargo clippy --workspace --all-targets --locked -- -D warnings
step cargo test --workspace --locked
# The tests of a core once more, with state machines that work beside it.
RAFTYARD_TEST_ENGINES=1 step cargo test -p raftyard-runtime --locked --test core
# Members of another make beside the beacon's, with the program that the tests built. Says so if Python is not here.
step bash scripts/beacon.sh python target/debug/raftyard
# Bugs that whole nodes under faults must be caught with, and the same nodes without them: one build has both.
step bash scripts/bugs.sh 1,3,4,5 0..2000
RUSTFLAGS="--cfg raftyard_planted" step cargo run --release -p raftyard-sim --locked --target-dir target/planted -- \
    sim --seeds 0..1500
step bash scripts/instructions.sh
RUSTDOCFLAGS="-D warnings" step cargo doc --workspace --no-deps --locked
# The synchronous core, without the executor that drives it.
step cargo check -p raftyard-runtime --no-default-features --locked
# The command line alone, as README begins.
step cargo check -p raftyard --bin raftyard --no-default-features --features cli --locked
# The beacon without the command line.
step cargo check -p raftyard --lib --no-default-features --features beacon --locked
# TLS without the server.
step cargo check -p raftyard --lib --no-default-features --features tls --locked
# The library as another program links it, without the command line's and the beacon's crates.
step cargo check -p raftyard --lib --no-default-features --locked
# The library must compile for other platforms.
for target in x86_64-unknown-linux-musl aarch64-unknown-linux-gnu; do
    if [[ -d $(rustc --print sysroot)/lib/rustlib/$target ]]; then
        step cargo check -p raftyard --lib --no-default-features --locked --target "$target"
    else
        echo "== skipped $target; install it with: rustup target add $target"
    fi
done
tree=$(cargo tree -p raftyard --no-default-features --edges normal --prefix none --locked)
for crate in glommio-ng mimalloc cc clap indicatif hdrhistogram serde_json toml tracing-subscriber tonic prost tokio hyper rustls mlua redis-protocol raft raft-engine slog; do
    if grep -q "^$crate " <<<"$tree"; then
        echo "the library alone pulls in $crate" >&2
        exit 1
    fi
done
echo "== all passed"
