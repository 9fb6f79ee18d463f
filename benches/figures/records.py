"""Compares a `Cluster` on `LsmStore` with dragonboat on Pebble. Both keep the same records."""

from collections.abc import Iterator

from runner import install
from runner.programs import OURS, Case, Program, Window

from .bench import sample_of
from .host import Host, Step
from .markdown import number, ratio, table, with_spread
from .results import Results, Sample

RIVAL = "dragonboat"
RECORDS = 200_000
SYSTEMS = {OURS: "Raftyard", RIVAL: "dragonboat"}
# The percentage of reads and the label of each load.
LOADS = {"put": (0, "Writes"), "get": (100, "Linearizable reads"), "mixed": (50, "50% reads")}
BUSY = Case(48, 1024)
MANY_GROUPS = Case(1000, 1024)
ONE_CLIENT = Case(48, 1)
# The cases of each run share a cluster.
RUNS = [[ONE_CLIENT, BUSY], [MANY_GROUPS]]


def _name(system: str, load: str, case: Case) -> str:
    return f"{system} {load} {case.groups}x{case.concurrency}"


def steps() -> list[Step]:
    """Builds the rival, unless it is up to date."""
    rival, version = install.build_rival(RIVAL)

    def step(system: str, load: str, cases: list[Case]) -> Step:
        def measure(host: Host) -> dict[str, Sample]:
            path, its_version = (rival, version) if system == RIVAL else (host.binaries / install.STORE_BENCH, "")
            program = Program(system, (str(path),), its_version, reads=LOADS[load][0], records=RECORDS)

            # The windows are longer than those of other subjects, so that more of them include a flush.
            window = Window(warmup_ms=round(host.seconds * 150), duration_ms=round(host.seconds * 1500))
            reports = program.measure(cases, window, host.scratch)
            return {
                _name(system, load, case): {**sample_of(report), "version": its_version}
                for case, report in zip(cases, reports, strict=True)
            }

        return Step(f"{system} {load}, --groups {cases[0].groups}", measure)

    return [step(system, load, cases) for cases in RUNS for load in LOADS for system in SYSTEMS]


def full_table(results: Results) -> str:
    def row(system: str, load: str, case: Case) -> list[str]:
        own = _name(system, load, case)
        return [
            LOADS[load][1],
            SYSTEMS[system],
            f"{case.groups:,}",
            f"{case.concurrency:,}",
            with_spread(results, own, "rate"),
            number(ratio(results, own, _name(RIVAL, load, case), "rate")),
            number(results.median(own, "cpu_us")),
            *(number(results.median(own, figure), 1e-3) for figure in ("p50_us", "p99_us")),
        ]

    headings = ["Load", "System", "Groups", "In flight", "Operations per second", f"Against {RIVAL}"]
    headings += ["CPU per operation (µs)", "p50 (ms)", "p99 (ms)"]
    cases = [BUSY, MANY_GROUPS, ONE_CLIENT]
    return table(headings, (row(system, load, case) for case in cases for load in LOADS for system in SYSTEMS), 2)


def headline_rows(results: Results) -> Iterator[list[str]]:
    """Yields a label, the groups, the clients, the figures of both systems, and the factor by which ours is faster."""

    def row(label: str, load: str, case: Case, figure: str) -> list[str]:
        ours, theirs = (_name(system, load, case) for system in SYSTEMS)
        speedup = ratio(results, ours, theirs, figure) if figure == "rate" else ratio(results, theirs, ours, figure)
        figures = (number(results.median(name, figure)) for name in (ours, theirs))
        return [label, f"{case.groups:,}", f"{case.concurrency:,}", *figures, number(speedup)]

    for load, case in [("put", BUSY), ("get", BUSY), ("mixed", BUSY), ("put", MANY_GROUPS)]:
        yield row(LOADS[load][1], load, case, "rate")
    for load in ("put", "get"):
        yield row(f"{LOADS[load][1]}, p50 (µs)", load, ONE_CLIENT, "p50_us")
