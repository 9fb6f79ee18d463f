"""Builds the programs, runs them, and describes the build and the hardware."""

import os
import platform
import re
import shutil
import subprocess
import time
import tomllib
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from runner import install
from runner.processes import RunError, run
from runner.programs import CPUS

from .results import Origin, Sample

REPOSITORY = install.REPOSITORY
TARGET = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target")
PACKAGES = ["raftyard-cli", "raftyard-benches", "raftyard-ranges-example"]
PROGRAMS = ["raftyard", "pressure", "scale", "links", "ranges-bench"]
# The script writes these files, so changes to them do not make a build differ from its commit.
OUTPUTS = ["README.md", "docs", "benches/figures/results"]
TIMEOUT_S = 240


@dataclass(frozen=True)
class Host:
    binaries: Path
    scratch: Path
    # The length of a measurement window.
    seconds: float

    def run(self, program: str | Path, *arguments: str | Path) -> str:
        """Runs a program in the scratch directory, and returns its output. A relative path names one of PROGRAMS."""
        command = [self.binaries / program, *arguments]
        return run(command, self.scratch, install.environment(), TIMEOUT_S + 10 * self.seconds)


@dataclass(frozen=True)
class Step:
    """One run of a program. It returns a sample for each of its cases."""

    label: str
    measure: Callable[[Host], dict[str, Sample]]


def build() -> None:
    command = ["cargo", "build", "--release", "--locked", "--no-default-features"]
    command += ["--features", "raftyard-cli/cli,raftyard-cli/lsm,raftyard-benches/nodes"]
    command += [f"--package={package}" for package in PACKAGES] + [f"--bin={program}" for program in PROGRAMS]
    if subprocess.run(command, cwd=REPOSITORY, check=False).returncode:
        raise RunError("the build failed")

    # The subject `stores` rebuilds the example with other settings, so keep a copy of this build.
    shutil.copy(install.build_store_bench(TARGET), TARGET / "release")


def origin(host: Host) -> Origin:
    return Origin(_describe_build(), _describe_hardware(host.scratch), time.strftime("%Y-%m-%d"))


def cpu_ticks() -> tuple[int, int]:
    """Returns the host's stolen CPU time and its total CPU time."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[7], sum(ticks)


def _describe_build() -> str:
    def git(*arguments: str) -> str:
        return run(["git", *arguments], REPOSITORY, os.environ).strip()

    details = [f"commit {git('rev-parse', '--short=8', 'HEAD')}"]
    if git("status", "--porcelain", "--untracked-files=no", "--", ".", *(f":!{path}" for path in OUTPUTS)):
        details.append("uncommitted changes")
    details += sorted(f"`{name}={value}`" for name, value in os.environ.items() if "CARGO_PROFILE_RELEASE" in name)
    version = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    return f"Raftyard {version} ({', '.join(details)})"


def _describe_hardware(directory: Path) -> str:
    cpus = Path("/proc/cpuinfo").read_text()
    model = re.search(r"^model name\s*: (.*)", cpus, re.MULTILINE)
    name = re.sub(r"\((R|TM)\)| Processor", "", model[1]) if model else platform.machine()
    kind = "a virtual machine" if " hypervisor" in cpus else "a host"
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    filesystem = run(["findmnt", "-nfo", "FSTYPE", "--target", directory], directory, os.environ).strip()
    kernel = ".".join(platform.release().split(".")[:2])
    return f"{kind} with {CPUS} CPUs ({name}), {memory_gib:.0f} GiB of memory, Linux {kernel} and {filesystem}"
