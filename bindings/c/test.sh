#!/usr/bin/env bash
# Tests the installed C library under AddressSanitizer. bindings/test.sh installs the library and runs this script.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

"$here/header.sh" --check
libdir=$(pkg-config --variable libdir raftyard)
if { nm -D --defined-only "$libdir/libraftyard.so"; nm -g --defined-only "$libdir/libraftyard.a"; } | grep -E '^\w+ \w ' | grep -v ' T raftyard_'; then
    echo "the library exports these foreign symbols" >&2
    exit 1
fi

for prefix in '' a,b a:b 'a#b'; do
    message=$(DESTDIR=$work RAFTYARD_ARCHIVE=unused "$here/../install.sh" "$prefix" 2>&1) || true
    grep -q 'pass another prefix' <<<"$message"
done
(umask 077 && RAFTYARD_ARCHIVE=$libdir/libraftyard.a "$here/../install.sh" 'a prefix' >/dev/null)
diff /dev/null <(find 'a prefix' ! -perm -o=r)

# Programs that were written for earlier releases include the header as C11.
cc -std=c11 -Wall -Wextra -Wpedantic -Werror -fsyntax-only -I"$(pkg-config --variable includedir raftyard)" \
    -x c - <<<'#include <raftyard.h>'

# Usage: build PACKAGE SOURCE
build() {
    local flags
    # shellcheck disable=SC2162 # pkg-config escapes a space with a backslash.
    read -a flags < <(pkg-config --cflags --libs "$1")
    cc -std=c23 -D_GNU_SOURCE -g -Wall -Wextra -Wpedantic -Wno-unused-parameter -Werror -fsanitize=address,undefined \
        -fno-sanitize-recover=all "$2" "${flags[@]}" -o "$(basename "$2" .c)"
}

# Runs a program in a new directory.
run() (
    cd "$(mktemp -d -p .)"
    timeout 600 "../$1" "${@:2}"
)

new_certificate() {
    openssl req -x509 -newkey ed25519 -nodes -subj "/CN=$1" -keyout "$1.key" -out "$1.pem" "${@:2}" 2>/dev/null
}
new_certificate authority
new_certificate node -CA authority.pem -CAkey authority.key -addext basicConstraints=CA:FALSE \
    -addext subjectAltName=DNS:node-1.cluster-1.raftyard,DNS:node-2.cluster-1.raftyard

# Call every function that takes a pointer with only zeroes and null pointers.
{
    echo '#include <assert.h>'
    echo '#include <raftyard.h>'
    echo 'int main(void) {'
    grep -v '^ *//' "$here/include/raftyard.h" | tr -d '\n' | grep -oE 'raftyard_code raftyard_\w+\([^)]*\*[^)]*\)' | sed -E '
        s/^raftyard_code //; s/struct raftyard_reply reply/@/; s/([(,]) *([^,()@]*[ *])\w+/\1(\2){0}/g
        s/@/raftyard_wait(NULL)/; s/.*/assert(& == RAFTYARD_INVALID_ARGUMENT \&\& strstr(raftyard_last_error(), "null"));/'
    echo '}'
} >nulls.c
grep -q raftyard_group_propose nulls.c
# shellcheck disable=SC2016
sed -n '/^```c$/,/^```$/{/^```/!p}' "$here/../../docs/library/c.md" >page.c

for source in nulls.c "$here"/tests/{groups,cluster,exits,mistakes,threads}.c "$here/../bench/bench.c"; do
    build raftyard "$source"
done
PKG_CONFIG_PATH="$work/a prefix/lib/pkgconfig" build raftyard page.c
build raftyard-static "$here/tests/nodes.c"
run nulls
run nodes
run groups
run groups store
run cluster
run exits
run mistakes
run threads
diff <(./page && ./page || echo failed) <(printf 'the counter is %s\n' 1 2)
