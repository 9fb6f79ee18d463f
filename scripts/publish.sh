#!/usr/bin/env bash
# Packages the crates and uses them as their users get them: from the packages alone it builds the command, which runs a short
# benchmark, and README's program; then both from a git URL.
# Publishes them only when it is told to, in the order in which they need each other.
# Usage: scripts/publish.sh [--release] [--publish]    (default: a debug build, and nothing leaves this machine)
set -euo pipefail
cd "$(dirname "$0")/.."
clone="$PWD"

profile=() debug=(--debug) dirty=(--allow-dirty) dry=(--dry-run)
for option in "$@"; do
    case "$option" in
    --release) profile=(--release) debug=() ;;
    --publish) dirty=() dry=() ;;
    *)
        echo "usage: scripts/publish.sh [--release] [--publish]" >&2
        exit 2
        ;;
    esac
done

if ((${#dry[@]} == 0)) && ! grep -q '^repository = ' Cargo.toml; then
    echo "say where the repository is public first: 'repository' under [workspace.package], inherited by each crate" >&2
    exit 2
fi

# Runs README's program, which must print this.
says() {
    local said
    said=$(cargo run "${profile[@]}")
    if [[ "$said" != "$1" ]]; then
        echo "README's program said '$said'" >&2
        exit 1
    fi
}

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# What was built before serves here, too, as far as it came from the registry.
export CARGO_TARGET_DIR="$target" CARGO_INCREMENTAL=0
rm -rf "$target/package" "$target/unpacked"
# The default members are the published ones. What is not committed yet can be tried, and is never published.
cargo package --no-verify --locked "${dirty[@]}"

unpacked="$target/unpacked"
mkdir -p "$unpacked/.cargo" "$unpacked/program/src"
# Instead of the registry, which doesn't have them yet.
echo '[patch.crates-io]' >"$unpacked/.cargo/config.toml"
for package in "$target"/package/*.crate; do
    folder=$(basename "$package" .crate)
    crate=${folder%-[0-9]*}
    tar -xzf "$package" -C "$unpacked"
    mv "$unpacked/$folder" "$unpacked/$crate"
    echo "$crate = { path = \"$crate\" }" >>"$unpacked/.cargo/config.toml"
    # Else cargo takes them for members of this clone's workspace, where the target folder is in it.
    echo '[workspace]' >>"$unpacked/$crate/Cargo.toml"
done
# The versions of all other crates stay those that were tested.
sed -i '/^name = "raftyard-/,/^dependencies/{/^source/d;/^checksum/d}' "$unpacked/raftyard/Cargo.lock"

cd "$unpacked/raftyard"
cargo run "${profile[@]}" -- bench --duration 3s

cd "$unpacked/program"
cp ../raftyard/examples/count.rs src/main.rs
cp ../raftyard/Cargo.lock .
cat >Cargo.toml <<'END'
[package]
name = "program"
edition = "2024"

[dependencies]
raftyard = { version = "*", default-features = false }

[workspace]
END
says "1 so far"
echo "the packages work: $(cd "$target/package" && echo *.crate)"

# From a git URL, which gives what is committed.
cargo install "${debug[@]}" --locked --git "file://$clone" --root "$unpacked/installed" raftyard
"$unpacked/installed/bin/raftyard" bench --duration 3s
sed -i "s|version = \"\*\"|git = \"file://$clone\"|" Cargo.toml
says "2 so far"
echo "the repository works"

# Each crate goes when those that it needs are there.
cd "$clone"
cargo publish --no-verify --locked "${dirty[@]}" "${dry[@]}"
