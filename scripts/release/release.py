"""The description of a release, and the helpers that build.py and verify.py share."""

import hashlib
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
LICENSES = [ROOT / "LICENSE-APACHE", ROOT / "LICENSE-MIT"]
# Both scripts use these settings, so that they share the compiled dependencies.
CARGO_SETTINGS = {"CARGO_INCREMENTAL": "0", "CARGO_PROFILE_DEV_DEBUG": "false"}


@dataclass(frozen=True)
class Release:
    address: str
    version: str
    commit: str
    machine: str
    is_debug: bool

    @property
    def name(self) -> str:
        """The name of the directory in the archive."""
        return f"raftyard-{self.version}-{self.machine}-linux" + ("-debug" if self.is_debug else "")

    @property
    def archive(self) -> str:
        return f"{self.name}.tar.gz"

    @property
    def go_address(self) -> str:
        """The Go modules have a separate repository, which keeps the compiled library out of the project's clones."""
        return f"{self.address}-go"

    @property
    def go_module(self) -> str:
        return self.go_address.removeprefix("https://")

    def save(self, directory: Path) -> None:
        (directory / "release.json").write_text(json.dumps(asdict(self), indent=2) + "\n")

    @classmethod
    def load(cls, directory: Path) -> Release:
        path = directory / "release.json"
        if not path.exists():
            sys.exit(f"{directory} has no complete release; run scripts/release/build.py")
        return cls(**json.loads(path.read_text()))


def run(*command: str | Path, cwd: Path = ROOT, env: Mapping[str, str] | None = None) -> str:
    """Returns the standard output of a command, and exits if the command fails."""
    result = subprocess.run(command, cwd=cwd, env=env, stdout=subprocess.PIPE, text=True)
    if result.returncode != 0:
        sys.exit(f"{result.stdout}{shlex.join(map(str, command))} failed in {cwd}")
    return result.stdout


def cargo_metadata(*flags: str) -> Any:
    return json.loads(run("cargo", "metadata", "--locked", "--format-version=1", *flags))


def tracked_files(directory: Path) -> list[Path]:
    """Lists the files below a directory of the repository, relative to that directory."""
    names = run("git", "ls-files", "-z", cwd=directory).split("\0")
    return [Path(name) for name in names if name and os.path.lexists(directory / name)]


def files_below(directory: Path) -> list[Path]:
    return sorted(path for path in directory.rglob("*") if path.is_file())


def code_blocks(page: str, language: str) -> list[str]:
    """Returns the listings of a Markdown page of the repository."""
    return re.findall(rf"^```{language}\n(.*?)^```$", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)


def replace_once(path: Path, old: str, new: str) -> None:
    text = path.read_text()
    if text.count(old) != 1:
        sys.exit(f"{path} must contain {old!r} exactly once; adapt the release scripts to its new text")
    path.write_text(text.replace(old, new))


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
