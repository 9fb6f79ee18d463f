"""Compares linearizable reads with those of dragonboat."""

from runner import install
from runner.programs import OURS, Case, Program, Window

from .bench import sample_of
from .host import Host, Step
from .markdown import number, ratio, table, with_spread
from .results import Results, Sample

RIVAL = "dragonboat"
GROUP_COUNTS = [1000, 48]
CLIENTS = 1024
# The path, the read mode and the label of each way in which Raftyard reads. The first way is equivalent to the rival's.
WAYS = {
    "store": ("store", "index", "`Store`, ReadIndex"),
    "index": ("cluster", "index", "`Cluster`, ReadIndex"),
    "lease": ("cluster", "lease", "`Cluster`, lease"),
    "follower": ("cluster", "follower", "`Cluster`, on a follower"),
}


def case(name: str, groups: int) -> str:
    return f"{name} {groups}"


def steps() -> list[Step]:
    """Builds the rival, unless it is up to date."""
    rival, version = install.build_rival(RIVAL)

    def program(host: Host, name: str) -> Program:
        if name == RIVAL:
            return Program(RIVAL, (str(rival),), version, reads=100)
        path, mode, _ = WAYS[name]
        return Program(OURS, (str(host.binaries / OURS),), "", path, reads=100, read_mode=mode)

    def step(name: str, groups: int) -> Step:
        def measure(host: Host) -> dict[str, Sample]:
            window = Window(warmup_ms=round(host.seconds * 150), duration_ms=round(host.seconds * 750))
            [report] = program(host, name).measure([Case(groups, CLIENTS)], window, host.scratch)
            return {case(name, groups): sample_of(report)}

        return Step(f"{name} reads, --groups {groups}", measure)

    return [step(name, groups) for groups in GROUP_COUNTS for name in [*WAYS, RIVAL]]


def full_table(results: Results) -> str:
    def row(name: str, groups: int) -> list[str]:
        own = case(name, groups)
        return [
            WAYS[name][2] if name in WAYS else f"{RIVAL}, ReadIndex",
            f"{groups:,}",
            with_spread(results, own, "rate"),
            number(ratio(results, own, case(RIVAL, groups), "rate")),
            number(results.median(own, "cpu_us")),
            *(number(results.median(own, figure), 1e-3) for figure in ("p50_us", "p99_us")),
        ]

    headings = ["Reads", "Groups", "Reads per second", f"Against {RIVAL}", "CPU per read (µs)", "p50 (ms)", "p99 (ms)"]
    return table(headings, (row(name, groups) for groups in GROUP_COUNTS for name in [*WAYS, RIVAL]))
