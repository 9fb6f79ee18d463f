#!/usr/bin/env bash
# Packages the crates and tests them as users receive them. From the packages only, it builds the binary, runs a short
# benchmark, and runs the README's example. It then repeats this from a git URL.
# With --publish, it also publishes the crates in dependency order.
# Usage: scripts/release/publish.sh [--release] [--publish]    (default: a debug build, and nothing is uploaded)
set -euo pipefail
cd "$(dirname "$0")/../.."
clone="$PWD"

profile=() debug=(--debug) dirty=(--allow-dirty) dry=(--dry-run)
for option in "$@"; do
    case "$option" in
    --release) profile=(--release) debug=() ;;
    --publish) dirty=() dry=() ;;
    *)
        echo "usage: scripts/release/publish.sh [--release] [--publish]" >&2
        exit 2
        ;;
    esac
done

if ((${#dry[@]} == 0)) && ! grep -q '^repository = ' Cargo.toml; then
    echo "set 'repository' under [workspace.package] to the public URL first, and inherit it in each crate" >&2
    exit 2
fi

# Runs the README's example, which must print $1.
expect_output() {
    local output
    output=$(cargo run "${profile[@]}")
    if [[ "$output" != "$1" ]]; then
        echo "the README's example printed '$output' instead of '$1'" >&2
        exit 1
    fi
}

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# Share the target directory, so that dependencies from the registry are not rebuilt.
export CARGO_TARGET_DIR="$target" CARGO_INCREMENTAL=0
rm -rf "$target/package" "$target/unpacked"
# The published crates, each after its dependencies.
packages=()
for crate in raftyard-{raft,storage,runtime,node,cluster,lsm,beacon,terminal,ctl,server,bench,cli} raftyard; do
    packages+=(--package "$crate")
done
# Uncommitted changes can be tested, but are never published.
cargo package --no-verify --locked "${packages[@]}" "${dirty[@]}"

unpacked="$target/unpacked"
mkdir -p "$unpacked/.cargo" "$unpacked/program/src"
# Use the unpacked crates instead of the registry, which does not have them yet.
echo '[patch.crates-io]' >"$unpacked/.cargo/config.toml"
for package in "$target"/package/*.crate; do
    folder=$(basename "$package" .crate)
    crate=${folder%-[0-9]*}
    tar -xzf "$package" -C "$unpacked"
    mv "$unpacked/$folder" "$unpacked/$crate"
    echo "$crate = { path = \"$crate\" }" >>"$unpacked/.cargo/config.toml"
    # Otherwise cargo treats the crate as a member of this clone's workspace if the target directory is inside the clone.
    echo '[workspace]' >>"$unpacked/$crate/Cargo.toml"
done
# Keep the tested versions of all other crates.
sed -i '/^name = "raftyard-/,/^dependencies/{/^source/d;/^checksum/d}' "$unpacked"/raftyard{,-cli}/Cargo.lock

cd "$unpacked/raftyard-cli"
cargo run "${profile[@]}" -- bench --duration 3s

cd "$unpacked/program"
cp ../raftyard/examples/words.rs src/main.rs
cp ../raftyard/Cargo.lock .
cat >Cargo.toml <<'END'
[package]
name = "program"
edition = "2024"

[dependencies]
raftyard = { version = "*" }

[workspace]
END
expect_output "be: 2"
echo "the packages work: $(cd "$target/package" && echo *.crate)"

# Install from a git URL, which contains only committed changes.
cargo install "${debug[@]}" --locked --git "file://$clone" --root "$unpacked/installed" raftyard-cli
"$unpacked/installed/bin/raftyard" bench --duration 3s
sed -i "s|version = \"\*\"|git = \"file://$clone\"|" Cargo.toml
expect_output "be: 4"
echo "the repository works"

# cargo publishes each crate after its dependencies.
cd "$clone"
cargo publish --no-verify --locked "${packages[@]}" "${dirty[@]}" "${dry[@]}"
