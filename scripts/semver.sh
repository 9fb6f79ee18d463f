#!/usr/bin/env bash
# Checks with cargo-semver-checks that a program written against a release still compiles. It covers everything that a program can
# import from `raftyard`, with all features of the library, including the items that are defined in the inner crates.
# Needs Python and `cargo install --locked cargo-semver-checks`.
# Usage: scripts/semver.sh [REVISION]    (default: the last release)
set -euo pipefail
cd "$(dirname "$0")/.."

commit=$(git rev-parse --verify "${1:-92ac3ab3}^{commit}")
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
work="$target/semver"
crates=(raftyard raftyard-{beacon,cluster,node,raft,runtime,storage})
features=raftyard/beacon,raftyard/cluster,raftyard/executor,raftyard/metrics,raftyard/serde,raftyard/tls

cargo semver-checks --version

# JSON output is an unstable feature of rustdoc. If cargo saw the variable that enables it, cargo would rebuild many dependencies.
mkdir -p "$work/$commit"
printf '#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n' >"$work/rustdoc"
chmod +x "$work/rustdoc"

# Writes the API of the workspace in $1 to the file $3, and builds in the directory $2.
describe() {
    local crates=("${crates[@]}") features=$features
    # Releases before 0.1.5 lack the store.
    if [[ -d "$1/lsm" ]]; then
        crates+=(raftyard-lsm)
        features+=,raftyard/lsm
    fi

    RUSTDOC="$work/rustdoc" \
        RUSTDOCFLAGS="-Z unstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow" \
        cargo doc --locked --manifest-path "$1/Cargo.toml" --target-dir "$2" --lib --no-deps \
        --no-default-features --features "$features" "${crates[@]/#/--package=}"
    python3 scripts/merge_rustdoc.py "$2/doc" "${crates[@]//-/_}" >"$3"
}

git archive "$commit" | tar -x -C "$work/$commit"
# In a shared directory, cargo could mistake the crates of one revision for those of the other.
describe "$work/$commit" "$work/$commit/target" "$work/old.json"
describe . "$target" "$work/new.json"
cargo semver-checks --baseline-rustdoc "$work/old.json" --current-rustdoc "$work/new.json" --release-type minor
