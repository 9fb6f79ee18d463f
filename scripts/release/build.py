#!/usr/bin/env python3
"""Builds a release in target/dist: the archive for this machine's platform, the crates and the Go modules.

It uploads nothing. CONTRIBUTING.md describes the files, and how to verify and publish them.
"""

import argparse
import os
import platform
import re
import shutil
import sys
from pathlib import Path

import crates
import go_modules
import notices
from release import CARGO_SETTINGS, LICENSES, ROOT, Release, cargo_metadata, files_below, replace_once, run, sha256

# One build serves both packages, so their common dependencies are compiled once.
PACKAGES = ["--package=raftyard-cli", "--package=raftyard-c"]

CMAKE_LISTS = """\
# Lets FetchContent and add_subdirectory define raftyard::raftyard and raftyard::static. It compiles nothing.
set(raftyard_FOUND TRUE)
include("${CMAKE_CURRENT_LIST_DIR}/lib/cmake/raftyard/raftyard-config.cmake")
if(NOT raftyard_FOUND)
    message(FATAL_ERROR "${raftyard_NOT_FOUND_MESSAGE}")
endif()

get_directory_property(targets IMPORTED_TARGETS)
set_property(TARGET ${targets} PROPERTY IMPORTED_GLOBAL TRUE)
"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--address", required=True, type=parse_address, help="the project's https://HOST/PATH")
    parser.add_argument("--debug", action="store_true", help="do not optimise, and allow uncommitted changes")
    arguments = parser.parse_args()
    if not arguments.debug and run("git", "status", "--porcelain", "--untracked-files=no"):
        sys.exit("a release must match its commit; commit your changes, or pass --debug")

    os.umask(0o022)
    os.environ.update(CARGO_SETTINGS)
    workspace = cargo_metadata("--no-deps")
    version = next(package["version"] for package in workspace["packages"] if package["name"] == "raftyard")
    commit = run("git", "rev-parse", "HEAD").strip()
    release = Release(arguments.address, version, commit, platform.machine(), arguments.debug)

    target = Path(workspace["target_directory"])
    output = target / "dist"
    if output.exists():
        shutil.rmtree(output)
    output.mkdir(parents=True)

    # The quick steps come first, so that their errors do not wait for the compiler.
    crates.package(release, workspace, output)
    contents = output / release.name
    notices.write(PACKAGES, contents / "share/doc/raftyard")

    built = compile_rust(release, target)
    install_library(release, built, contents)
    go_modules.write(release, contents, output)
    install_commands(built, output / "go", contents)
    write_archive(release, contents)

    write_checksums(output, [output / release.archive, *files_below(output / "crates")])
    release.save(output)
    print(f"{output} has the release. Check it with scripts/release/verify.py.")


def parse_address(text: str) -> str:
    address = text.removesuffix("/").removesuffix(".git")
    if not re.fullmatch(r"https://[a-z0-9-]+(\.[a-z0-9-]+)+(/\w[\w.-]*)+", address, re.ASCII):
        raise argparse.ArgumentTypeError("must have the form https://HOST/PATH, as a Go module path must allow")
    return address


def compile_rust(release: Release, target: Path) -> Path:
    """Returns the directory with the command and the library."""
    if release.is_debug:
        run("cargo", "build", "--locked", *PACKAGES)
        return target / "debug"

    run("cargo", "build", "--locked", "--release", *PACKAGES, env={"CARGO_PROFILE_RELEASE_LTO": "thin", **os.environ})
    return target / "release"


def install_library(release: Release, built: Path, contents: Path) -> None:
    environment = {**os.environ, "DESTDIR": "", "RAFTYARD_ARCHIVE": str(built / "libraftyard_c.a")}
    run(ROOT / "bindings/install.sh", "--relocatable", contents, env=environment)
    (contents / "CMakeLists.txt").write_text(CMAKE_LISTS)

    # Every language includes this header, and the linker would only list undefined symbols.
    major, minor = oldest_glibc([contents / "lib/libraftyard.so.1"])
    check = f"""\
#include <string.h>

#if !defined(__{release.machine}__) || !defined(__GLIBC__) || __GLIBC__ * 1000 + __GLIBC_MINOR__ < {major}{minor:03}
#error "this libraftyard needs {release.machine} and glibc {major}.{minor} or later; \
build it from source with bindings/install.sh, and in Go pass -tags raftyard_installed"
#endif
"""
    replace_once(contents / "include/raftyard.h", "#include <string.h>\n", check)


def oldest_glibc(binaries: list[Path]) -> tuple[int, int]:
    """Returns the newest symbol version that the binaries need. The loader rejects a glibc without it."""
    needs = run("readelf", "--version-info", "--wide", *binaries)
    return max((int(major), int(minor)) for major, minor in re.findall(r"Name: GLIBC_(\d+)\.(\d+)", needs))


def install_commands(built: Path, go_repository: Path, contents: Path) -> None:
    commands = contents / "bin"
    manuals = contents / "share/man/man1"
    commands.mkdir()

    shutil.copy(built / "raftyard", commands)
    run(commands / "raftyard", "man", manuals)

    run("go", "build", "-trimpath", "-o", commands, "./tiglabs/cmd/raftyard-tiglabs", cwd=go_repository)
    usage = run(commands / "raftyard-tiglabs", "--help").replace("-", r"\-")
    name = r"raftyard\-tiglabs \- check and export the logs of tiglabs/raft"
    page = f".TH RAFTYARD-TIGLABS 1\n.SH NAME\n{name}\n.SH DESCRIPTION\n.nf\n{usage}.fi\n"
    (manuals / "raftyard-tiglabs.1").write_text(page)


def write_archive(release: Release, contents: Path) -> None:
    for path in LICENSES:
        shutil.copy(path, contents / "share/doc/raftyard")

    major, minor = oldest_glibc([contents / "lib/libraftyard.so.1", *files_below(contents / "bin")])
    (contents / "README.md").write_text(f"""\
# Raftyard {release.version}

This is a build of commit {release.commit} of <{release.address}>, which has the documentation.
It runs on Linux on {release.machine} with glibc {major}.{minor} or later, and needs libgcc_s.
You can move this directory.

| Task | Steps |
|---|---|
| Run the commands, and read their manuals | Add `bin` to `PATH`. |
| Use pkg-config | Add the absolute path of `lib/pkgconfig` to `PKG_CONFIG_PATH`. \
Ask for `raftyard` or `raftyard-static`. |
| Use CMake | Pass the archive to `FetchContent`, or add this directory to `CMAKE_PREFIX_PATH` and call \
`find_package(raftyard)`. Link `raftyard::raftyard` or `raftyard::static`. |
| Use Go | Run `go get {release.go_module}@v{release.version}`. That module contains the library. |
| Check the files | Run `sha256sum --check SHA256SUMS`. |
| Distribute a program that links the library | Include the licences and notices in `share/doc/raftyard`. |
""")
    write_checksums(contents, files_below(contents))

    commit_time = run("git", "show", "--no-patch", "--format=%ct", release.commit).strip()
    metadata = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", f"--mtime=@{commit_time}"]
    run("tar", *metadata, "-czf", release.archive, release.name, cwd=contents.parent)
    shutil.rmtree(contents)


def write_checksums(directory: Path, files: list[Path]) -> None:
    lines = [f"{sha256(path)}  {path.relative_to(directory)}\n" for path in files]
    (directory / "SHA256SUMS").write_text("".join(lines))


if __name__ == "__main__":
    main()
