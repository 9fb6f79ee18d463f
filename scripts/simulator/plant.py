#!/usr/bin/env python3
"""Applies the planted bugs in tests/planted to a copy of the sources. See docs/internals/testing.md for the format."""

import argparse
import re
import shutil
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COPY = ROOT / "target/planted/tree"
SKIPPED_NAMES = {".git", "__pycache__", "node_modules", "target"}
BUG_LISTS = [Path("tests/planted/bugs.rs"), Path("tests/planted/beacon.rs")]
SWITCH = re.compile(r"\bplanted\(Bug::(\w+)\)")


class PatchError(Exception):
    """A hunk does not apply."""


@dataclass
class Hunk:
    """Replaces consecutive lines of code in one file."""

    origin: str
    file: Path
    old: list[str] = field(default_factory=list)
    new: list[str] = field(default_factory=list)

    def bugs(self) -> set[str]:
        return set(SWITCH.findall("\n".join(self.new)))

    def apply(self, source: str) -> str:
        lines = source.splitlines()
        start, end = self.locate(lines)

        module = "crate::planted" if self.file.parts[0] in ("raft", "beacon") else "raftyard_raft::planted"
        lines[start:end] = [SWITCH.sub(rf"{module}::planted({module}::Bug::\1)", line) for line in self.new]
        return "\n".join(lines) + "\n"

    def locate(self, lines: list[str]) -> tuple[int, int]:
        """Returns the range of lines to replace."""
        if not self.old:
            return len(lines), len(lines)

        wanted = [line.strip() for line in self.old if is_code(line)]
        numbers = [number for number, line in enumerate(lines) if is_code(line)]
        code = [lines[number].strip() for number in numbers]

        starts = [start for start in range(len(code)) if code[start : start + len(wanted)] == wanted]
        if len(starts) != 1:
            raise PatchError(f"the hunk matches {len(starts)} places; update it so that it matches exactly one")

        return numbers[starts[0]], numbers[starts[0] + len(wanted) - 1] + 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["check", "copy"], help="only check, or also update target/planted/tree")
    action = parser.parse_args().action

    files = sorted(list_files(ROOT))
    hunks = [hunk for patch in sorted(ROOT.glob("tests/planted/*.patch")) for hunk in parse(patch)]

    patched, problems = apply_all(hunks)
    problems.extend(check_bug_lists(hunks))
    problems.extend(check_product(files))
    if problems:
        sys.exit("\n".join(problems))

    if action == "copy":
        update_copy(files, patched)


def list_files(root: Path) -> Iterator[Path]:
    """Lists the files of a source tree, which need not be a Git checkout, without build output and node data."""
    for directory, folders, names in root.walk():
        parent = directory.relative_to(root)
        folders[:] = [name for name in folders if name not in SKIPPED_NAMES and parent / name != Path("data")]

        for name in names:
            if name not in SKIPPED_NAMES and (directory / name).is_file():
                yield parent / name


def parse(patch: Path) -> list[Hunk]:
    hunks: list[Hunk] = []
    for number, line in enumerate(read(patch).splitlines(), 1):
        origin = f"{patch.relative_to(ROOT)}:{number}"
        if not line or line.startswith("#"):
            continue

        if line.startswith("@@ "):
            hunks.append(Hunk(origin, Path(line[3:].strip())))
            continue

        if not hunks or line[0] not in " -+":
            sys.exit(f"{origin}: expected '@@ FILE', followed by lines that start with '-', '+' or a space")
        if line[0] != "+":
            hunks[-1].old.append(line[1:])
        if line[0] != "-":
            hunks[-1].new.append(line[1:])

    return hunks


def apply_all(hunks: list[Hunk]) -> tuple[dict[Path, str], list[str]]:
    """Returns the contents of the patched files, and a message for each hunk that does not apply."""
    patched: dict[Path, str] = {}
    problems = []
    for hunk in hunks:
        try:
            patched[hunk.file] = hunk.apply(patched.get(hunk.file) or read(hunk.file))
        except (PatchError, OSError) as error:
            subject = ", ".join(sorted(hunk.bugs())) or "supporting code"
            problems.append(f"{hunk.origin}: cannot plant {subject} in {hunk.file}: {error}")

    return patched, problems


def check_bug_lists(hunks: list[Hunk]) -> Iterator[str]:
    """Checks that the hunks plant exactly the variants of the enums named Bug."""
    planted = {bug for hunk in hunks for bug in hunk.bugs()}
    listed = set()
    for file in BUG_LISTS:
        for bug in re.findall(r"^    (\w+)(?: = \d+)?,$", read(file), re.MULTILINE):
            listed.add(bug)
            if bug not in planted:
                yield f"{file}: {bug} has no hunk in tests/planted"

    for hunk in hunks:
        for bug in sorted(hunk.bugs() - listed):
            yield f"{hunk.origin}: {bug} is not listed in {BUG_LISTS[0]} or {BUG_LISTS[1]}"


def check_product(files: list[Path]) -> Iterator[str]:
    """Checks that the product does not mention planted bugs."""
    for file in files:
        is_product = file.suffix == ".rs" and "src" in file.parts and file.parts[0] != "tests"
        if not is_product:
            continue

        for number, line in enumerate(read(file).splitlines(), 1):
            if "planted" in line:
                yield f"{file}:{number}: product sources must not mention 'planted'; add a hunk to tests/planted"


def update_copy(files: list[Path], patched: dict[Path, str]) -> None:
    """Writes only the files whose contents differ, so that cargo rebuilds only their crates."""
    for file in set(list_files(COPY)).difference(files):
        (COPY / file).unlink()

    for file in files:
        contents = patched[file].encode() if file in patched else (ROOT / file).read_bytes()
        copy = COPY / file
        if copy.exists() and copy.read_bytes() == contents:
            continue

        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(contents)
        shutil.copymode(ROOT / file, copy)


def is_code(line: str) -> bool:
    text = line.strip()
    return bool(text) and not text.startswith("//")


def read(file: Path) -> str:
    return (ROOT / file).read_text()


if __name__ == "__main__":
    main()
