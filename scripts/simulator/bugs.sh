#!/usr/bin/env bash
# Enables one planted bug at a time (tests/sim/src/planted.rs), and checks that it is found.
# Prints a table of the bugs, and saves it as target/planted/bugs.md.
# The simulator must find most bugs. The results of the tests that must find the others go to stderr:
#   29 to 31                                          the random schedules of one group
#   2, 60, 64, 71, 120 to 126, 140 to 154, 157, 158   the tests of one leader or a few cores
#   75, 81, 86, 90, 95                                the tests of a log or a data directory
#   181                                               the tests of one node's partitions
# Usage: scripts/simulator/bugs.sh [NUMBER,..] [A..B]    (default: all, each within seeds 0..2000; about ten minutes on two cores)
#        scripts/simulator/bugs.sh beacon                (only the beacon's bugs, which have no numbers)
set -euo pipefail
cd "$(dirname "$0")/../.."

# The bugs exist only in a copy of the sources, to which the patches in tests/planted are applied.
python3 scripts/simulator/plant.py copy
export CARGO_TARGET_DIR="$PWD/target/planted"
cd target/planted/tree

export RUSTFLAGS="${RUSTFLAGS:-} --cfg raftyard_planted"

if [[ "${1:-beacon}" == beacon ]]; then
    cargo test -p raftyard-beacon --profile dev --locked --lib -- --nocapture planted_bugs 2>&1 |
        grep -E "is found|is not found|^test |^error" >&2
    [[ -z "${1:-}" ]] || exit 0
fi

simulated="$(tr ',' '\n' <<<"${1:-}" | grep -vxE '2|29|30|31|60|64|71|75|81|86|90|95|12[0-6]|14[0-9]|15[0-4]|157|158|181' | paste -sd, || true)"
if [[ "$simulated" != "${1:-}" || -z "${1:-}" ]]; then
    # One switch selects the bug for the whole process, so these tests must run one at a time.
    cargo test -p raftyard-raft --locked --test integration -- --nocapture \
        --test-threads 1 planted_ 2>&1 | grep -E "is found|is not found|^test |^error" >&2
    cargo test -p raftyard-runtime --no-default-features --locked --test core -- \
        --nocapture --test-threads 1 planted_bugs_of_cores_are_found 2>&1 | grep -E "is found|is not found|^test |^error" >&2
    cargo test -p raftyard-storage --locked --lib --test integration -- \
        --test-threads 1 planted fsync_separated_from_its_write_is 2>&1 | grep -E "^test |^error" >&2
    cargo test -p raftyard-cluster --locked --lib -- --test-threads 1 planted_bugs 2>&1 |
        grep -E "is not found|^test |^error" >&2
fi
if [[ -z "$simulated" && -n "${1:-}" ]]; then
    exit
fi
only=()
if [[ -n "$simulated" ]]; then
    only=(--only "$simulated")
fi
cargo run -p raftyard-sim --release --locked -- bugs --seeds "${2:-0..2000}" "${only[@]}" |
    tee "$CARGO_TARGET_DIR/bugs.md"
