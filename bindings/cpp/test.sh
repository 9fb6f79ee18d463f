#!/usr/bin/env bash
# Tests the C++ wrapper, the RocksDB store and the example under AddressSanitizer, and runs the program of docs/library/cpp.md.
# bindings/test.sh runs this script after it has installed the library, and has set PKG_CONFIG_PATH, CMAKE_PREFIX_PATH and TMPDIR.
set -euo pipefail
cd "$(dirname "$0")/../.."
build=$PWD/target/bindings/cpp

# A unity build compiles the headers only once for each program.
cmake -S bindings/cpp -B "$build" -DRAFTYARD_TESTS=ON -DCMAKE_BUILD_TYPE=None -DCMAKE_UNITY_BUILD=ON \
    -DCMAKE_CXX_FLAGS="-Werror -g1 -fsanitize=address -D_GLIBCXX_ASSERTIONS" >/dev/null
cmake --build "$build" --parallel "$(nproc)"

# The page's program uses the installed headers, as a reader's program does. Its ports are fixed, so it gets
# a separate loopback address.
host=127.$((RANDOM % 250 + 1)).$((RANDOM % 250)).1
awk '/^```/ { is_code = /cpp/; next } is_code' docs/library/cpp.md | sed "s/127\.0\.0\.1/$host/g" >"$build/words.cpp"
read -ra flags < <(pkg-config --cflags --libs raftyard rocksdb)
"${CXX:-c++}" -std=c++23 -Wall -Wextra -Werror "$build/words.cpp" -o "$build/words" "${flags[@]}"

# Programs that were written for earlier releases include the headers as C++17.
includedir=$(pkg-config --variable includedir raftyard)
printf '#include "%s"\n' "$includedir"/raftyard.hpp "$includedir"/raftyard/*.hpp |
    "${CXX:-c++}" -std=c++17 -Wall -Wextra -Wpedantic -Werror -fsyntax-only -I"$includedir" -x c++ -

if command -v micromamba >/dev/null; then
    bindings/cpp/test-rocksdb.sh compile
else
    echo "micromamba is missing, so the store is not compiled against RocksDB 11" >&2
fi

# The tests start the other programs in their working directory.
(cd "$build" && timeout 900 ./tests --gtest_brief=1)
bindings/campaign.sh "$build/rocks-ranges" 20
