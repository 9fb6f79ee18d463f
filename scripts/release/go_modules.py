"""Writes the Go modules of a release, as a git repository with their tags and as the files of a module proxy.

In the project's repository, the modules are named `raftyard` and `raftyard/...`, and need an installed library. The
modules of a release have paths that `go get` can fetch, and the first module contains the static library.
"""

import base64
import hashlib
import json
import os
import re
import shutil
import zipfile
from dataclasses import dataclass
from graphlib import TopologicalSorter
from pathlib import Path

from release import LICENSES, ROOT, Release, code_blocks, files_below, replace_once, run, sha256, tracked_files

SOURCE = ROOT / "bindings/go"


@dataclass(frozen=True)
class Module:
    # Relative to bindings/go.
    directory: Path
    # The name in the project's repository.
    name: str
    requires: list[str]
    replaces: list[str]

    def path(self, release: Release) -> str:
        """The path under which Go fetches the module. A module with aliases keeps another project's name inside."""
        return (release.go_module / self.directory).as_posix()


def write(release: Release, prefix: Path, output: Path) -> None:
    """Writes `output/go` and `output/goproxy`, with the library and the notices that are installed in `prefix`."""
    repository = output / "go"
    copy_sources(release, repository)
    bundle_library(prefix, repository)
    write_readme(release, repository)

    # A module's go.sum has the hashes of the modules that it requires, so those must be complete first.
    modules = {module.name: module for module in find_modules()}
    requirements = {name: [other for other in module.requires if is_ours(other)] for name, module in modules.items()}
    sums: dict[str, str] = {}
    for name in TopologicalSorter(requirements).static_order():
        module = modules[name]
        directory = repository / module.directory
        for path in LICENSES:
            shutil.copy(path, directory)

        rewrite_go_mod(release, module, directory)
        for other in requirements[name]:
            with (directory / "go.sum").open("a") as go_sum:
                go_sum.write(sums[other])
        sums[name] = add_to_proxy(module.path(release), f"v{release.version}", directory, output / "goproxy")

    commit_and_tag(release, list(modules.values()), repository)


def find_modules() -> list[Module]:
    modules = []
    for path in tracked_files(SOURCE):
        if path.name == "go.mod":
            go_mod = json.loads(run("go", "mod", "edit", "-json", SOURCE / path))
            requires = [entry["Path"] for entry in go_mod.get("Require") or []]
            replaces = [entry["Old"]["Path"] for entry in go_mod.get("Replace") or []]
            modules.append(Module(path.parent, go_mod["Module"]["Path"], requires, replaces))
    return modules


def is_ours(name: str) -> bool:
    return name.split("/")[0] == "raftyard"


def rewrite_imports(release: Release, source: str) -> str:
    def rewrite(declaration: re.Match[str]) -> str:
        return re.sub(r'"raftyard(?=["/])', f'"{release.go_module}', declaration[0])

    return re.sub(r"^import (\([^)]*\)|.*)", rewrite, source, flags=re.MULTILINE)


def copy_sources(release: Release, repository: Path) -> None:
    for path in tracked_files(SOURCE):
        # The tests read other parts of the project's repository.
        if path.name.endswith(("_test.go", ".sh")):
            continue

        copy = repository / path
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(SOURCE / path, copy)
        if path.suffix == ".go":
            copy.write_text(rewrite_imports(release, copy.read_text()))

    # The new paths sort differently.
    run("gofmt", "-w", repository)


def bundle_library(prefix: Path, repository: Path) -> None:
    """Puts the files next to the Go sources, because `go mod vendor` copies only the directories of packages."""
    shutil.copy(prefix / "lib/libraftyard.a", repository)
    shutil.copy(prefix / "include/raftyard.h", repository / "bundled.h")
    for path in (prefix / "share/doc/raftyard").glob("NOTICES*"):
        shutil.copy(path, repository)

    link = repository / "link.go"
    replace_once(link, "#cgo !raftyard_static ", "#cgo raftyard_installed,!raftyard_static ")
    replace_once(link, "#cgo raftyard_static ", "#cgo raftyard_installed,raftyard_static ")

    # Go's cache ignores the archive, but not its hash in a flag.
    flags = f"""\
// #cgo !raftyard_installed CFLAGS: -DRAFTYARD_BUNDLED=0x{sha256(repository / "libraftyard.a")[:16]}
// #cgo !raftyard_installed LDFLAGS: ${{SRCDIR}}/libraftyard.a -lpthread -ldl -lm
"""
    replace_once(link, "// #include", flags + "// #include")


def write_readme(release: Release, repository: Path) -> None:
    program = rewrite_imports(release, code_blocks("docs/library/go.md", "go")[0])
    (repository / "README.md").write_text(f"""\
# Raftyard for Go

These modules are generated from commit {release.commit} of <{release.address}>, which has the documentation and takes
the changes. They contain the native library for Linux on {release.machine} with glibc, and need cgo.

Save the program below as `main.go`, and run `go mod init example && go mod tidy && go run .`. It prints `be: 2`.

```go
{program}```
""")


def rewrite_go_mod(release: Release, module: Module, directory: Path) -> None:
    edits = [f"-module={module.path(release)}"] if is_ours(module.name) else []
    edits += [f"-dropreplace={name}" for name in module.replaces if is_ours(name)]
    for name in filter(is_ours, module.requires):
        path = release.go_module + name.removeprefix("raftyard")
        edits += [f"-droprequire={name}", f"-require={path}@v{release.version}"]

    run("go", "mod", "edit", "-fmt", *edits, cwd=directory)


def add_to_proxy(path: str, version: str, directory: Path, proxy: Path) -> str:
    """Writes the files that https://go.dev/ref/mod#goproxy-protocol describes, and returns their lines for go.sum."""
    nested = [go_mod.parent for go_mod in directory.glob("*/**/go.mod")]
    own_files = [file for file in files_below(directory) if not any(map(file.is_relative_to, nested))]
    files = {f"{path}@{version}/{file.relative_to(directory)}": file for file in own_files}

    versions = proxy / re.sub("[A-Z]", lambda letter: f"!{letter[0].lower()}", path) / "@v"
    versions.mkdir(parents=True)
    (versions / "list").write_text(f"{version}\n")
    (versions / f"{version}.info").write_text(json.dumps({"Version": version}))
    shutil.copy(directory / "go.mod", versions / f"{version}.mod")
    with zipfile.ZipFile(versions / f"{version}.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        for name, file in files.items():
            archive.write(file, name)

    go_mod_hash = module_hash({"go.mod": directory / "go.mod"})
    return f"{path} {version} {module_hash(files)}\n{path} {version}/go.mod {go_mod_hash}\n"


def module_hash(files: dict[str, Path]) -> str:
    listing = "".join(f"{sha256(files[name])}  {name}\n" for name in sorted(files))
    return "h1:" + base64.b64encode(hashlib.sha256(listing.encode()).digest()).decode()


def commit_and_tag(release: Release, modules: list[Module], repository: Path) -> None:
    name, email, date = run("git", "show", "--no-patch", "--format=%cn%n%ce%n%cI", release.commit).splitlines()
    environment = dict(os.environ)
    for role in ["AUTHOR", "COMMITTER"]:
        environment |= {f"GIT_{role}_NAME": name, f"GIT_{role}_EMAIL": email, f"GIT_{role}_DATE": date}

    run("git", "init", "--quiet", "--initial-branch=main", cwd=repository)
    run("git", "add", "--force", ".", cwd=repository)
    run("git", "commit", "--quiet", f"--message=Raftyard {release.version}", cwd=repository, env=environment)
    for module in modules:
        run("git", "tag", module.directory / f"v{release.version}", cwd=repository)
