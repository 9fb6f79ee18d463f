"""Collects the licences of the third-party code in the commands and the library."""

import re
import shutil
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

from release import cargo_metadata, files_below, run

NOTICE_NAME = re.compile(r"(licen[cs]e|unlicense|copying|copyright|notice)", re.IGNORECASE)
RULE = "=" * 80


def write(packages: list[str], directory: Path) -> None:
    """Writes the notices for a build of `packages`, which are flags for cargo."""
    rust_documents = Path(run("rustc", "--print", "sysroot").strip()) / "share/doc/rust"
    directory.mkdir(parents=True)
    shutil.copyfile(rust_documents / "COPYRIGHT-library.html", directory / "NOTICES-rust-std.html")

    # Many crates have the same text, which appears only once.
    users: dict[str, list[str]] = defaultdict(list)
    for crate in third_party_crates(packages):
        for text in license_texts(crate, rust_documents / "licenses"):
            users[text].append(f"{crate['name']} {crate['version']} ({crate['license']})")

    go_license = Path(run("go", "env", "GOROOT").strip()) / "LICENSE"
    users[go_license.read_text().strip()].append("The Go standard library, in raftyard-tiglabs (BSD-3-Clause)")

    sections = ["Raftyard is built from the code below. The source of each crate is on https://crates.io.\n"]
    for text, names in users.items():
        sections.append("\n".join([RULE, *dict.fromkeys(names), RULE, "", text, ""]))
    (directory / "NOTICES.txt").write_text("\n".join(sections))


def third_party_crates(packages: list[str]) -> list[Any]:
    # Build dependencies count, because some of them supply linked code, such as Lua.
    edges = "--edges=normal,build,no-proc-macro"
    tree = run("cargo", "tree", "--locked", edges, "--prefix=none", "--format={p}", *packages)
    used = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))

    crates = cargo_metadata("--filter-platform=host-tuple")["packages"]
    return [crate for crate in crates if crate["source"] and (crate["name"], crate["version"]) in used]


def license_texts(crate: Any, standard_texts: Path) -> list[str]:
    """Searches the whole crate, because bundled C code has its own licence files."""
    files = files_below(Path(crate["manifest_path"]).parent)
    notices = [path for path in files if NOTICE_NAME.match(path.name) and path.suffix != ".rs"]
    if notices:
        return [path.read_text(errors="replace").strip() for path in notices]

    if crate["license"] == "0BSD":
        return ["This licence requires no notice."]

    # The package names its licence without the text.
    authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    identifiers = re.findall(r"[\w.-]+", crate["license"] or "")
    choices = [path for name in identifiers if (path := standard_texts / f"{name}.txt").exists()]
    if not choices or "AND" in identifiers:
        sys.exit(f"{crate['name']} has no licence file for {crate['license']}; add its text in {__file__}")
    return [f"Copyright: {authors}\n\n{choices[0].read_text().strip()}"]
