#!/usr/bin/env python3
"""Uses the release in target/dist as its users do, in an empty directory outside the repository.

The programs come from the README and from the pages for C, C++ and Go. Only the parts `crates` and `git` have Rust on
their PATH. The project's address is never contacted.
"""

import argparse
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import go_modules
from release import CARGO_SETTINGS, ROOT, Release, cargo_metadata, code_blocks, replace_once, run, sha256

RUST_COMMANDS = {"cargo", "rustc", "rustup"}
# These variables could lead a build to another installation.
SEARCH_PATHS = {"CMAKE_PREFIX_PATH", "CPATH", "LD_LIBRARY_PATH", "LIBRARY_PATH", "PKG_CONFIG_PATH"}
# The programs have fixed ports, so each run uses its own loopback address.
LOOPBACK = [127, 1 + os.getpid() // 65536, os.getpid() // 256 % 256, os.getpid() % 256]
# The parts of glibc, and libgcc_s.
SYSTEM_LIBRARIES = ("ld-linux", "libc.", "libdl.", "libm.", "libpthread.", "libresolv.", "libgcc_s.")
WORD_COUNTS = ["be: 2\n", "be: 4\n"]


@dataclass(frozen=True)
class User:
    """A directory and an environment in which somebody uses the release."""

    release: Release
    dist: Path
    directory: Path
    environment: dict[str, str]

    def enter(self, name: str) -> User:
        (self.directory / name).mkdir()
        return replace(self, directory=self.directory / name)

    def export(self, **variables: str | Path) -> User:
        return replace(self, environment=self.environment | {name: str(value) for name, value in variables.items()})

    def write(self, name: str, text: str) -> None:
        text = text.replace("127.0.0.1", ".".join(map(str, LOOPBACK))).replace("[127, 0, 0, 1]", str(LOOPBACK))
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def run(self, script: str) -> str:
        return run("bash", "-euo", "pipefail", "-c", script, cwd=self.directory, env=self.environment)

    def expect_outputs(self, script: str, outputs: list[str]) -> None:
        """Runs the script once for each output."""
        for expected in outputs:
            output = self.run(script)
            require(output == expected, f"{script} printed {output!r} instead of {expected!r}")

    def expect_error(self, script: str, remedy: str) -> None:
        result = subprocess.run(
            ["bash", "-ec", script], cwd=self.directory, env=self.environment, capture_output=True, text=True
        )

        # CMake wraps its messages.
        message = " ".join(result.stderr.split())
        require(result.returncode != 0 and remedy in message, f"{script} must fail with {remedy!r}:\n{result.stderr}")

    def unpack(self) -> Path:
        """Returns the directory of a new copy of the archive."""
        run("tar", "-xzf", self.dist / self.release.archive, cwd=self.directory)
        return self.directory / self.release.name


def main() -> None:
    parts: dict[str, Callable[[User], None]] = {
        "archive": verify_archive,
        "c": verify_c,
        "cpp": verify_cpp,
        "go": verify_go,
        "crates": verify_crates,
        "git": verify_git,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", choices=parts, help="default: all")
    parser.add_argument("--under", type=Path, default="/var/tmp", help="a directory on a disk (default: %(default)s)")
    arguments = parser.parse_args()

    target = Path(cargo_metadata("--no-deps")["target_directory"])
    dist = target / "dist"
    release = Release.load(dist)
    run("sha256sum", "--check", "--quiet", "SHA256SUMS", cwd=dist)

    # The directory remains after a failure.
    directory = Path(tempfile.mkdtemp(prefix="raftyard-verify-", dir=arguments.under.resolve()))
    environment = {name: value for name, value in os.environ.items() if name not in SEARCH_PATHS}
    user = User(release, dist, directory, environment)
    with_rust = user.export(CARGO_TARGET_DIR=target, **CARGO_SETTINGS)
    without_rust = user.export(PATH=path_without_rust(directory / "path"))

    for name in dict.fromkeys(arguments.parts or parts):
        print(f"== {name}, in {directory / name}", flush=True)
        began = time.monotonic()
        parts[name]((with_rust if name in ("crates", "git") else without_rust).enter(name))
        print(f"== {time.monotonic() - began:.0f} s", flush=True)

    shutil.rmtree(directory)
    print("== passed")


def require(condition: bool, problem: str) -> None:
    if not condition:
        sys.exit(problem)


def path_without_rust(links: Path) -> str:
    """Replaces each directory of the PATH that has Rust with links to its other commands."""
    directories = []
    for number, directory in enumerate(map(Path, os.get_exec_path())):
        if not any((directory / name).exists() for name in RUST_COMMANDS):
            directories.append(directory)
            continue

        substitute = links / str(number)
        substitute.mkdir(parents=True)
        for command in directory.iterdir():
            if command.name not in RUST_COMMANDS:
                (substitute / command.name).symlink_to(command)
        directories.append(substitute)

    return os.pathsep.join(map(str, directories))


def change_abi_version(prefix: Path, difference: int) -> None:
    """Makes the header claim another release than its library."""
    header = prefix / "include/raftyard.h"
    definition, version = re.findall(r"(#define RAFTYARD_ABI_VERSION (\d+))", header.read_text())[0]
    replace_once(header, definition, f"#define RAFTYARD_ABI_VERSION {int(version) + difference}")


def verify_command(user: User, prefix: Path) -> None:
    user = user.export(PATH=f"{prefix / 'bin'}{os.pathsep}{user.environment['PATH']}")
    user.expect_outputs("command -v raftyard", [f"{prefix}/bin/raftyard\n"])
    require(user.release.version in user.run("raftyard --version"), "the command has another version")

    # The benchmark fails if a response is wrong.
    print(user.run("raftyard bench --duration 3s"))


def verify_archive(user: User) -> None:
    prefix = user.unpack()
    run("sha256sum", "--check", "--quiet", "SHA256SUMS", cwd=prefix)

    for name in ["LICENSE-APACHE", "LICENSE-MIT", "NOTICES-rust-std.html"]:
        require((prefix / "share/doc/raftyard" / name).exists(), f"the archive lacks {name}")
    notices = (prefix / "share/doc/raftyard/NOTICES.txt").read_text()
    for name in ["rustls", "mimalloc", "Lua.org", "The Go Authors"]:
        require(name in notices, f"the notices lack {name}")

    commands = list((prefix / "bin").iterdir())
    for command in commands:
        require((prefix / f"share/man/man1/{command.name}.1").exists(), f"{command.name} has no manual page")
        run(command, "--help", env=user.environment)

    # A compiler can add libraries or a run path that only the build machine has.
    dynamic = run("readelf", "--dynamic", "--wide", prefix / "lib/libraftyard.so.1", *commands)
    require("PATH)" not in dynamic, f"a binary has a run path:\n{dynamic}")
    for library in re.findall(r"Shared library: \[(.*)\]", dynamic):
        require(library.startswith(SYSTEM_LIBRARIES), f"a binary needs {library}")

    statement = re.search(r"with glibc \d+\.\d+ or later", (prefix / "README.md").read_text())
    require(statement is not None, "the archive does not state its oldest glibc")
    verify_command(user, prefix)


def verify_c(user: User) -> None:
    user.write("counter.c", code_blocks("docs/library/c.md", "c")[0])
    build_and_run = next(block for block in code_blocks("docs/library/c.md", "sh") if "counter.c" in block)
    user.expect_error(build_and_run, "to the PKG_CONFIG_PATH")

    prefix = user.unpack()
    user = user.export(PKG_CONFIG_PATH=prefix / "lib/pkgconfig")
    with_shared_library = build_and_run.replace("raftyard-static", "raftyard")
    user.expect_outputs(build_and_run, ["the counter is 1\n"])
    user.expect_outputs(with_shared_library, ["the counter is 2\n"])
    require("libraftyard.so.1" in user.run("readelf --dynamic counter"), "the shared library is unused")

    user.write("old_glibc.h", "#include <features.h>\n#undef __GLIBC_MINOR__\n#define __GLIBC_MINOR__ 1\n")
    user.expect_error(build_and_run.replace("cc ", "cc -include old_glibc.h ", 1), "build it from source")

    change_abi_version(prefix, +1)
    user.expect_error(with_shared_library, "install a newer libraftyard")


def verify_cpp(user: User) -> None:
    archive = user.dist / user.release.archive
    location = shlex.join([f"-DRAFTYARD_URL={archive.as_uri()}", f"-DRAFTYARD_SHA256={sha256(archive)}"])

    fetching = user.enter("fetching")
    fetching.write("words.cpp", code_blocks("docs/library/cpp.md", "cpp")[0])
    fetching.write("CMakeLists.txt", code_blocks("docs/library/cpp.md", "cmake")[0])
    fetching.run(f"cmake -B build {location} && cmake --build build")
    fetching.expect_outputs("build/words", WORD_COUNTS)

    finding = user.enter("finding")
    finding.write("main.cpp", '#include <raftyard.hpp>\nint main() { raftyard::Options options(1, "data"); }\n')
    finding.write(
        "CMakeLists.txt",
        """\
cmake_minimum_required(VERSION 4.4)
project(main CXX)
find_package(raftyard ${WANTED} REQUIRED NO_CMAKE_SYSTEM_PATH NO_SYSTEM_ENVIRONMENT_PATH)
add_executable(main main.cpp)
target_link_libraries(main raftyard::raftyard)
""",
    )
    finding.expect_error("cmake -B build", "to CMAKE_PREFIX_PATH")

    prefix = user.unpack()
    finding = finding.export(CMAKE_PREFIX_PATH=prefix)
    finding.expect_error("cmake -B build -DWANTED=1000.0", "install raftyard 1000.0 or later")
    finding.run(f"cmake -B build -DWANTED={user.release.version} && cmake --build build && build/main")

    change_abi_version(prefix, +1)
    finding.expect_error("cmake --build build && build/main", "install a newer libraftyard")

    (prefix / "lib/libraftyard.so.1").unlink()
    finding.expect_error("cmake -B build", "unpack the release again")


def verify_go(user: User) -> None:
    release = user.release
    modules = go_modules.find_modules()

    # Both proxies are directories, so Go asks no host for the release. The second one has the third-party modules,
    # which `tidy` downloads.
    for module in modules:
        if not all(map(go_modules.is_ours, module.requires)):
            run("go", "mod", "tidy", "-diff", cwd=go_modules.SOURCE / module.directory)
    downloads = Path(run("go", "env", "GOMODCACHE").strip()) / "cache/download"
    user = user.export(
        GOENV="off",
        GOFLAGS="-modcacherw -trimpath",
        GOMODCACHE=user.directory / "modules",
        GONOPROXY="none",
        GOPROXY=f"{(user.dist / 'goproxy').as_uri()},{downloads.as_uri()}",
        GOSUMDB="off",
    )
    words, counter = (go_modules.rewrite_imports(release, text) for text in code_blocks("docs/library/go.md", "go"))

    first = user.enter("words")
    first.write("main.go", words)
    first.run(f"go mod init example && go get {release.go_module}/pebblestore")
    first.expect_outputs("go run .", WORD_COUNTS)

    second = user.enter("counter")
    second.write("main.go", counter)
    second.run("go mod init example && go mod tidy && go mod vendor")
    second.expect_outputs("go run .", ["added\n5\n"])
    verify_go_errors(second)

    for number, module in enumerate(modules):
        if go_modules.is_ours(module.name):
            # This also compares the hashes in go.sum with the modules from the proxy.
            run("go", "list", "-deps", "./...", cwd=user.dist / "go" / module.directory, env=user.environment)
            continue

        aliases = user.enter(f"aliases-{number}")
        replacement = f"{module.name}={module.path(release)}@v{release.version}"
        aliases.run(f"go mod init example && go mod edit -require {module.name}@v0.0.0 -replace {replacement}")
        aliases.run(f"go build -mod=mod {module.name}/...")


def verify_go_errors(user: User) -> None:
    """Needs a program that has vendored the module."""
    with_installed_library = "go run -tags raftyard_installed ."
    user.expect_error("CGO_ENABLED=0 go build", "set CGO_ENABLED=1")
    user.expect_error(with_installed_library, "to the PKG_CONFIG_PATH")

    prefix = user.unpack()
    installed = user.export(PKG_CONFIG_PATH=prefix / "lib/pkgconfig")
    change_abi_version(prefix, -1)
    installed.expect_error(with_installed_library, "install the same release")
    change_abi_version(prefix, +1)
    # Go's cache ignores the output of pkg-config, and must not supply the path of an earlier run.
    installed = installed.export(CGO_CPPFLAGS=f"-DRAFTYARD_INSTALLATION={time.time_ns()}")
    installed.expect_outputs(with_installed_library, ["added\n10\n"])

    # The flag stands for a colleague's machine, whose cache lacks the package.
    (user.directory / "vendor" / user.release.go_module / "libraftyard.a").unlink()
    user.expect_error("CGO_CPPFLAGS=-DUNCACHED go build", "run go mod vendor again")


def verify_crates(user: User) -> None:
    patches = ["[patch.crates-io]"]
    for package in sorted((user.dist / "crates").iterdir()):
        run("tar", "-xzf", package, cwd=user.directory)
        crate = user.directory / package.stem
        manifest = tomllib.loads((crate / "Cargo.toml").read_text())["package"]
        name = manifest["name"]

        require(manifest["repository"] == user.release.address, f"{name} has another address")
        require("docs" in manifest["metadata"], f"{name} has no metadata for docs.rs")
        require((crate / manifest["readme"]).read_text().startswith(f"# {name}\n"), f"{name} has another README")
        require((crate / "LICENSE-MIT").exists(), f"{name} has no licence")
        patches.append(f'{name} = {{ path = "{package.stem}" }}')

    # The unpacked crates stand in for the registry. They can come from nowhere else, because cargo is offline.
    run("cargo", "fetch", "--locked", "--target=host-tuple")
    configure_cargo(user, patches)
    user = user.export(CARGO_NET_OFFLINE="true")
    version = user.release.version
    verify_rust(user, dependency=f'"{version}"', command_source=f"--path raftyard-cli-{version}")


def verify_git(user: User) -> None:
    url = ROOT.as_uri()
    commit = user.release.commit

    configure_cargo(user, [])
    dependency = f'{{ git = "{url}", rev = "{commit}" }}'
    verify_rust(user, dependency, command_source=f"--git {url} --rev {commit} raftyard-cli")


def configure_cargo(user: User, lines: list[str]) -> None:
    """Adds the workspace's settings for dependencies, without which cargo would compile all of them again."""
    settings = tomllib.loads((ROOT / "Cargo.toml").read_text())["profile"]["dev"]["package"]["*"]
    profile = ['[profile.dev.package."*"]', *(f"{name} = {json.dumps(value)}" for name, value in settings.items())]
    user.write(".cargo/config.toml", "\n".join([*lines, *profile, ""]))


def verify_rust(user: User, dependency: str, command_source: str) -> None:
    """Builds without optimisation, because the profile does not decide whether the sources are complete."""
    program = user.enter("words")
    program.write("src/main.rs", code_blocks("README.md", "rust,no_run")[0])
    program.write("Cargo.toml", f'[package]\nname = "words"\nedition = "2024"\n[dependencies]\nraftyard = {dependency}')
    # Keep the tested versions of the other crates.
    shutil.copy(ROOT / "Cargo.lock", program.directory)
    program.expect_outputs("cargo run", WORD_COUNTS)

    user.run(f"cargo install --debug --locked --root installed {command_source}")
    verify_command(user, user.directory / "installed")


if __name__ == "__main__":
    main()
