#!/usr/bin/env bash
# Lints and tests every Go module, and runs the programs of docs/library/go.md. bindings/test.sh prepares the environment.
set -euo pipefail
cd "$(dirname "$0")"

staticcheck_version=0.8.2
module=$PWD
tools=$(realpath -m ../../target/bindings/go)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export PATH=$tools/bin:$PATH
if [[ $(staticcheck -version 2>/dev/null) != *"($staticcheck_version)" ]]; then
    GOBIN=$tools/bin go install "honnef.co/go/tools/cmd/staticcheck@v$staticcheck_version"
fi

# All commands have the same flags, so that each package is compiled once. The tag makes Pebble use the system's zstd.
export GOFLAGS="-race -buildvcs=false -tags=external_libzstd"
# Go's cache ignores the header and the output of pkg-config, but not this variable.
include=$(pkg-config --variable includedir raftyard)
CGO_CPPFLAGS=-DRAFTYARD_INSTALLATION=$(sha256sum "$include/raftyard.h" | cksum | cut -d ' ' -f 1)
export CGO_CPPFLAGS

lint() {
    gofmt -d . | diff /dev/null -
    go vet ./...
    staticcheck ./...
}

cc -std=gnu23 -fsyntax-only -Wall -Wextra -Werror -I "$include" bridge.c relay.c
message=$(CGO_ENABLED=0 GOFLAGS='' go build . 2>&1) || true
grep -q 'needs cgo' <<<"$message"

mapfile -t modules < <(find . -name go.mod -printf '%h\n' | sort)
for directory in "${modules[@]}"; do
    (
        cd "$directory"
        lint
        # The tests mostly wait, and a cached result would ignore a changed library. A test that runs go chooses its own flags.
        go test -count=1 -parallel=4 -exec 'env -u GOFLAGS' ./...
    )
done

# Creates a separate module for the page's program with the given number, and enters it.
enter_page_program() {
    mkdir "$work/$1"
    cd "$work/$1"
    awk -v wanted="$1" '/^```/ { is_go = /go$/; number += is_go; next } is_go && number == wanted' \
        "$module/../../docs/library/go.md" >main.go
    # The page has fixed ports, so each run of this script uses its own loopback address.
    sed -i "s/127\.0\.0\.1:/127.$((1 + $$ / 65536)).$(($$ / 256 % 256)).$(($$ % 256)):/g" main.go
    go mod init example 2>/dev/null
    go mod edit -require raftyard@v0.0.0 -replace "raftyard=$module"
}

# The first program shares the build of Pebble above. The store's checksums save queries to the checksum database.
enter_page_program 1
go mod edit -require raftyard/pebblestore@v0.0.0 -replace "raftyard/pebblestore=$module/pebblestore"
cp "$module/pebblestore/go.sum" .
# A loaded host must not make its requests time out.
sed -i 's/Peers: peers}/Peers: peers, Options: raftyard.Options{"request_timeout": "3m"}}/' main.go
go build -mod=mod
lint
output=$(./example && ./example)
diff <(printf 'be: 2\nbe: 4\n') - <<<"$output"

# The second program tests vendoring and the static library.
enter_page_program 2
lint
go mod vendor
go build -tags raftyard_static
output=$(./example)
diff <(printf 'added\n5\n') - <<<"$output"
