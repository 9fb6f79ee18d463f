"""The measured programs: the cases that each runs, its settings, and how it is called."""

import json
import os
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from . import install
from .processes import RunError, run

OURS = "raftyard"
BASELINE = "baseline"
RIVALS = ("dragonboat", "openraft", "etcd", "nats", "redis")
# These rivals can also run linearizable reads, and keep records in a real store.
READING_RIVALS = ("dragonboat",)
PATHS = ("machine", "engine", "store", "cluster", "forwarded")
# The state machines of the other libraries may block, so Raftyard uses a path on which its own may block too.
PATH = "store"
CPUS = len(os.sched_getaffinity(0))

# With more groups, starting a rival takes longer than all windows of a round.
RIVAL_GROUPS_MAX = 1000
# openraft reserves large queues for each replica. With huge pages, the kernel zeroes all of them at startup.
HUGE_PAGES_GROUPS_MAX = 100
START_TIMEOUT_S = 120
# These rivals run once per concurrency, with a fixed number of keys or streams, and are compared with every case.
FIXED_GROUPS = {"etcd": 1000, "nats": 1, "redis": 1000}
# A Go thread keeps its GOMAXPROCS slot for a while during an fsync, so some rivals are faster with more slots than
# CPUs.
GO_SLOTS_PER_CPU = {"nats": 1, "redis": 1}
GO_SLOTS_PER_CPU_DEFAULT = 4

# One window's JSON, as the program wrote it.
type Report = dict[str, Any]


class Case(NamedTuple):
    groups: int
    concurrency: int

    def __str__(self) -> str:
        return f"{self.groups:,} groups, {self.concurrency:,} at a time"


@dataclass(frozen=True)
class Window:
    warmup_ms: int
    duration_ms: int


@dataclass(frozen=True)
class Program:
    name: str
    command: tuple[str, ...]
    version: str
    # Only Raftyard has paths.
    path: str = PATH
    # The percentage of reads. A rival always uses ReadIndex on the leader.
    reads: int = 0
    read_mode: str = "index"
    # The number of records in a real store. With records, Raftyard's program is store_bench, which has a rival's flags.
    records: int = 0

    @property
    def is_raftyard(self) -> bool:
        return self.name in (OURS, BASELINE)

    def case_for(self, case: Case) -> Case | None:
        """Returns the case that this program runs for comparison with `case`, if any."""
        if case.groups > RIVAL_GROUPS_MAX and not self.is_raftyard:
            return None
        return case._replace(groups=FIXED_GROUPS.get(self.name, case.groups))

    def measure(self, cases: Sequence[Case], window: Window, scratch: Path) -> list[Report]:
        """Returns a report for each case. All cases must have the same number of groups.

        A cluster is slow for about its first second, so each cluster first runs one full window that is discarded.
        """
        try:
            if self.is_raftyard and not self.records:
                later = Window(2 * window.warmup_ms + window.duration_ms, window.duration_ms)
                return [self._measure_raftyard(case, later, scratch) for case in cases]
            return self.measure_rival([cases[0], *cases], window, scratch)[1:]
        except (json.JSONDecodeError, FileNotFoundError) as error:
            raise RunError(f"{self.name} gave no readable report: {error}") from error

    def _measure_raftyard(self, case: Case, window: Window, scratch: Path) -> Report:
        flags = ["--groups", str(case.groups), "--concurrency", str(case.concurrency), "--json", "report.json"]
        flags += ["--warmup", f"{window.warmup_ms}ms", "--duration", f"{window.duration_ms}ms"]
        flags += ["--nodes", "3", "--value-bytes", "128", "--durability", "sync", "--data-dir", "data"]
        flags += ["--reads", str(self.reads), "--read-mode", self.read_mode] if self.reads else []
        with tempfile.TemporaryDirectory(dir=scratch) as directory:
            # Measure one continuous window, as the rivals do. Earlier versions have no --no-pause flag.
            usage = run([*self.command, "bench", "--help"], Path(directory), install.environment(), 10)
            flags += ["--no-pause"] if "--no-pause" in usage else []
            if "--path" in usage:
                flags += ["--path", self.path]
            elif self.path != "machine":
                raise RunError(f"{self.name} is too old for --path {self.path}; compare it with --path machine")
            run([*self.command, "bench", *flags], Path(directory), install.environment(), _timeout_s(window, 1))
            report: Report = json.loads(Path(directory, "report.json").read_text())
        return report

    def measure_rival(self, cases: Sequence[Case], window: Window, scratch: Path) -> list[Report]:
        """Starts one cluster, and returns the report of every window."""
        flags = ["--groups", str(cases[0].groups), "--concurrency", ",".join(str(case.concurrency) for case in cases)]
        flags += ["--warmup-ms", str(window.warmup_ms), "--duration-ms", str(window.duration_ms)]
        flags += ["--reads", str(self.reads)] if self.reads else []
        flags += ["--records", str(self.records)] if self.records else []
        subject = ["records"] if self.is_raftyard else []
        env = go_environment(self.name)
        if cases[0].groups > HUGE_PAGES_GROUPS_MAX:
            env["MIMALLOC_ALLOW_THP"] = "0"
        with tempfile.TemporaryDirectory(dir=scratch) as directory:
            settings = _dragonboat_settings(max(cases), has_reads=self.reads > 0)
            Path(directory, "dragonboat-soft-settings.json").write_text(json.dumps(settings))
            command = [*self.command, *subject, "--data-dir", directory, *flags]
            lines = run(command, Path(directory), env, _timeout_s(window, len(cases))).splitlines()
        reports = [json.loads(line) for line in lines if line.startswith("{")]
        if len(reports) != len(cases):
            raise RunError(f"{self.name} gave {len(reports)} reports for {len(cases)} windows")
        return reports


def go_environment(rival: str) -> dict[str, str]:
    slots = CPUS * GO_SLOTS_PER_CPU.get(rival, GO_SLOTS_PER_CPU_DEFAULT)
    return {**install.environment(), "GOMAXPROCS": str(slots), "GOGC": "400"}


def _dragonboat_settings(case: Case, *, has_reads: bool) -> dict[str, int]:
    """Returns queue sizes for the load. dragonboat reads them only from a file in its working directory."""
    queue_length = 64 + 4 * case.concurrency // case.groups
    return {
        "IncomingProposalQueueLength": queue_length,
        "ReceiveQueueLength": queue_length,
        "IncomingReadIndexQueueLength": queue_length if has_reads else 16,
        "PendingProposalShards": 1,
        "StreamConnections": 1,
        "SendQueueLength": 16384,
    }


def _timeout_s(window: Window, count: int) -> float:
    return START_TIMEOUT_S + 2 * count * (window.warmup_ms + window.duration_ms) / 1000
