#!/usr/bin/env bash
# Runs all CI checks: formatting, lints, tests, documentation, and the main feature combinations. With --all-builds, it also
# checks the other feature combinations, the other platforms and the planted bugs.
# A check that needs a missing tool is skipped with a message. If CI is set, the script fails instead.
# Usage: scripts/ci.sh [--all-builds]
set -euo pipefail
cd "$(dirname "$0")/.."

# Everything is built once and run once, so incremental builds and debug info would cost more time than they save.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_TEST_DEBUG=false

step() {
    local began=$SECONDS
    echo "== $*"
    "$@"
    echo "== $((SECONDS - began)) s"
}

# Reports that a check cannot run because the given tool is missing.
skip() {
    if [[ -v CI ]]; then
        echo "$1 is not installed, and CI must not skip checks" >&2
        exit 1
    fi
    echo "== skipped the checks that need $1"
}

# Runs the ignored integration tests that match a filter. Fails if no test matches.
run_ignored_tests() {
    local output status=0
    output=$(cargo test --workspace --locked --test integration -- --ignored "$1") || status=$?
    echo "$output"
    ((status == 0)) && grep -q '^test result: ok\. [1-9]' <<<"$output"
}

# These checks have their own target directories, and none of them depends on timing.
run_independent_checks() {
    step bash scripts/checks/lint.sh
    # Optimising the library takes minutes, so one build serves the instruction counts and the simulator.
    local built=target/optimised/release
    step cargo build --release --locked --target-dir target/optimised --no-default-features \
        -p raftyard-benches --bin turns -p raftyard-sim --bin raftyard-sim
    # These runs overlap with the tests, which run real clusters. They must use only the CPU time that the tests leave idle.
    TURNS=$built/turns step nice -n 19 bash scripts/checks/instructions.sh
    step nice -n 19 "$built/raftyard-sim" sim --seeds 0..1000
    step nice -n 19 "$built/raftyard-sim" sim --partitions --seeds 0..100
    step nice -n 19 "$built/raftyard-sim" sim --corruption --seeds 0..60
    step nice -n 19 "$built/raftyard-sim" sim --load --seeds 0..200
    step nice -n 19 "$built/raftyard-sim" sim --recovery --seeds 0..40
    step nice -n 19 "$built/raftyard-sim" sim --compare --seeds 1000..1100
}

# Each of these builds compiles the workspace again, which does not fit into the time that CI has on two cores.
check_other_builds() {
    step bash scripts/simulator/bugs.sh 1,3,4,5,170,171,180,184,188,192,221,223,250,251,252,253,260,263 0..2000
    step bash scripts/simulator/bugs.sh beacon
    # The synchronous core, without the executor that drives it.
    step cargo check -p raftyard-runtime --no-default-features --locked
    # The library with only the beacon.
    step cargo check -p raftyard --lib --no-default-features --features beacon --locked
    # The command line alone.
    step cargo check -p raftyard-cli --no-default-features --features cli --locked
    # The command line and the beacon, without the server.
    step cargo check -p raftyard-cli --no-default-features --features beacon,cli --locked
    # The operator's command for a Cluster, without the server.
    step cargo check -p raftyard-cli --no-default-features --features partitions --locked
    # TLS without the server.
    step cargo check -p raftyard --lib --no-default-features --features tls --locked
    # The library must compile for other platforms. Install them with `rustup target add`.
    for target in x86_64-unknown-linux-musl aarch64-unknown-linux-gnu; do
        if [[ -d $(rustc --print sysroot)/lib/rustlib/$target ]]; then
            step cargo check -p raftyard --lib --no-default-features --locked --target "$target"
        else
            skip "$target"
        fi
    done
}

step cargo fmt --all --check
step python3 scripts/simulator/plant.py check
# The check for advisories is not included, because it downloads a database. Run it with `cargo deny check advisories`.
if command -v cargo-deny >/dev/null; then
    step cargo deny --locked check licenses bans sources
else
    skip cargo-deny
fi

# Most steps leave a CPU idle for part of their time, so the independent checks run in the background. They have their own
# process group, so that a failure in the foreground can stop them.
mkdir -p target
set -m
run_independent_checks >target/independent-checks.log 2>&1 </dev/null &
independent_checks=$!
set +m
trap 'kill -- "-$independent_checks" 2>/dev/null || true' EXIT

step cargo clippy --workspace --all-targets --features raftyard-benches/rival,raftyard-benches/criterion --locked -- -D warnings
RUSTDOCFLAGS="-D warnings" step cargo doc --workspace --no-deps --locked \
    --features raftyard/admin-server,raftyard/beacon,raftyard/executor,raftyard/metrics,raftyard/serde,raftyard/tls
# Only the benchmark, as in the README's quick start.
step cargo check -p raftyard-cli --no-default-features --features bench --locked
# The library without its optional parts.
step cargo check -p raftyard --lib --no-default-features --locked
[[ ${1:-} != --all-builds ]] || check_other_builds
tree=$(cargo tree -p raftyard --no-default-features --edges normal --prefix none --locked)
for crate in glommio-ng mimalloc cc clap indicatif hdrhistogram serde_json toml tracing-subscriber tonic prost tokio hyper rustls mlua crc16 comfy-table raft raft-engine slog lsm-tree; do
    if grep -q "^$crate " <<<"$tree"; then
        echo "the library alone pulls in $crate" >&2
        exit 1
    fi
done
# The default features and the admin handler must build without a C compiler.
tree=$(cargo tree -p raftyard --features metrics,serde --edges normal,build --prefix none --locked)
for crate in cc ring mlua tonic; do
    if grep -q "^$crate " <<<"$tree"; then
        echo "the library's default features pull in $crate" >&2
        exit 1
    fi
done
step cargo test --workspace --locked --no-run
step cargo test --workspace --locked
step python3 scripts/cluster/runbooks.py target/debug/raftyard target/debug/ranges
# Check the metrics and the example files with the tools that read them.
for tool in promtool systemd-analyze; do
    if command -v "$tool" >/dev/null; then
        step run_ignored_tests "serve::admin::external_tools::${tool/-/_}_"
    else
        skip "$tool"
    fi
done
# Compare the server's replies with those of Redis. Other versions of Redis word some errors differently.
if [[ $(redis-server --version 2>/dev/null) == *" v=7.0."* ]]; then
    step run_ignored_tests serve::commands::replies::a_real_redis_
else
    skip redis-7.0
fi
# Run the core's tests again, with engines instead of state machines that run on the core. Selecting the whole workspace
# reuses the build above.
RAFTYARD_TEST_ENGINES=1 step cargo test --workspace --locked --test core -- --skip driver::
# Run the tests of the device and the transport and the kill campaign again, on the other I/O drivers.
step python3 scripts/checks/restricted.py cargo test --workspace --locked --test integration -- device:: transport:: \
    busy_polling::a_core_serves crashes::nothing_acknowledged_is_lost_when_processes --skip io_uring_probe
RAFTYARD_IO_DRIVER=epoll step cargo test --workspace --locked --lib -- driver::ring:: driver::incoming:: --skip eventfd
RAFTYARD_IO_DRIVER=epoll_buffered step cargo test --workspace --locked --test integration -- device:: --skip io_uring_probe
# Test the beacon against Python members, using the binary that the tests built.
step bash scripts/server/beacon.sh python target/debug/raftyard
step bash bindings/test.sh

status=0
wait "$independent_checks" || status=$?
trap - EXIT
cat target/independent-checks.log
((status == 0)) || exit "$status"
echo "== all passed"
