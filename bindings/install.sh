#!/usr/bin/env bash
# Builds libraftyard, and installs it with the C and C++ headers and the files for pkg-config and CMake.
# Usage: bindings/install.sh [--relocatable] [PREFIX]    (default: /usr/local)
# With --relocatable, no file names the prefix, so the directory can be moved.
# DESTDIR stages the files for a package. RAFTYARD_ARCHIVE names a libraftyard_c.a to use instead of a new release build.
set -euo pipefail

is_relocatable=false
if [[ ${1:-} == --relocatable ]]; then
    is_relocatable=true
    shift
fi
if (($# > 1)) || [[ ${1:-} == -* ]]; then
    echo "usage: $0 [--relocatable] [PREFIX]    (default: /usr/local)" >&2
    [[ $1 == -h || $1 == --help ]] && exit 0 || exit 2
fi
bindings=$(dirname "$(realpath "$0")")
prefix=$(realpath -ms "${1:-/usr/local}")
# These characters have a meaning in a run path or in a pkg-config file. An empty argument is probably an unset variable.
if [[ ${1-default} == '' || $prefix == *[,:\#\$\"\'\\]* ]]; then
    echo "the prefix must not be empty or contain any of , : # \$ \" ' \\; pass another prefix" >&2
    exit 2
fi
umask 022
root=${DESTDIR:-}$prefix
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$bindings/../Cargo.toml")
system_libraries=(-lpthread -ldl -lm)

if ! mkdir -p "$root"/{include,lib/pkgconfig,lib/cmake/raftyard} 2>/dev/null || [[ ! -w $root/lib ]]; then
    echo "cannot write to $root; pass another prefix, such as ~/.local" >&2
    exit 1
fi
# A library that is built once and installed is worth the longer build with LTO.
export CARGO_PROFILE_RELEASE_LTO=${CARGO_PROFILE_RELEASE_LTO:-thin}
archive=${RAFTYARD_ARCHIVE:-$(
    cargo build --release --locked --manifest-path "$bindings/c/Cargo.toml" --message-format json-render-diagnostics |
        grep -o '[^"]*/libraftyard_c\.a'
)}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Link the archive into one object whose only global symbols are the header's functions. Rust's own symbols would otherwise collide
# with those of any other Rust library in a program.
grep -vE '^( |//|static)' "$bindings/c/include/raftyard.h" | grep -oE 'raftyard_[a-z0-9_]+\(' | tr -d '(' >"$work/symbols"
mapfile -t roots < <(sed 's/^/--require-defined=/' "$work/symbols")
ld -r --gc-sections --force-group-allocation --strip-debug "${roots[@]}" "$archive" -o "$work/raftyard.o"
objcopy --keep-global-symbols "$work/symbols" --remove-section .llvmbc --remove-section .llvmcmd "$work/raftyard.o"
ar rcs "$work/libraftyard.a" "$work/raftyard.o"
# The soname never changes, because the ABI only grows. The library has threads, so it must not be unloaded.
cc -shared -Wl,-soname,libraftyard.so.1,-z,nodelete,-z,noexecstack,--gc-sections,--no-undefined "$work/raftyard.o" \
    "${system_libraries[@]}" -o "$work/libraftyard.so.1"

install -m 644 "$work/libraftyard.a" "$work/libraftyard.so.1" "$root/lib"
ln -sf libraftyard.so.1 "$root/lib/libraftyard.so"
cp -R --no-preserve=mode "$bindings"/*/include/. "$root/include"
install -m 644 "$bindings/c/raftyard-config.cmake" "$root/lib/cmake/raftyard"
cat >"$root/lib/cmake/raftyard/raftyard-config-version.cmake" <<END
set(PACKAGE_VERSION $version)
if(PACKAGE_FIND_VERSION VERSION_LESS_EQUAL PACKAGE_VERSION)
    set(PACKAGE_VERSION_COMPATIBLE TRUE)
endif()
if(PACKAGE_FIND_VERSION VERSION_EQUAL PACKAGE_VERSION)
    set(PACKAGE_VERSION_EXACT TRUE)
endif()
# CMake prints this text for a package that it has rejected.
if(NOT PACKAGE_VERSION_COMPATIBLE)
    string(APPEND PACKAGE_VERSION " (install raftyard \${PACKAGE_FIND_VERSION} or later, and add it to CMAKE_PREFIX_PATH)")
endif()
END

# A fixed prefix is the default, because it gives programs a run path that does not lead through lib/pkgconfig.
pkg_config_prefix=${prefix// /\\ }
if $is_relocatable; then
    pkg_config_prefix="\${pcfiledir}/../.."
fi
write_pkg_config() {
    cat >"$root/lib/pkgconfig/$1.pc" <<END
prefix=$pkg_config_prefix
libdir=\${prefix}/lib
includedir=\${prefix}/include

Name: $1
Description: A runtime that hosts very many Raft groups on one node
Version: $version
Cflags: -I\${includedir}
Libs: $2
Libs.private: ${system_libraries[*]}
END
}
# With the run path, a program finds the library in any prefix, without ldconfig or LD_LIBRARY_PATH.
[[ $prefix == /usr ]] || run_path="-Wl,-rpath,\${libdir}"
write_pkg_config raftyard "-L\${libdir} ${run_path:-} -lraftyard"
write_pkg_config raftyard-static "\${libdir}/libraftyard.a ${system_libraries[*]}"

echo "Installed libraftyard $version in $root. If your build does not find it, run:"
printf '  export PKG_CONFIG_PATH=%q CMAKE_PREFIX_PATH=%q\n' "$prefix/lib/pkgconfig" "$prefix"
