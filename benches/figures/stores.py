"""Measures the three ready-made stores with a partition of the default size."""

import os
import tempfile

from runner.processes import run

from .host import REPOSITORY, TARGET, Host, Step
from .markdown import number, quotient, table
from .results import Results, Sample

PROGRAMS = TARGET / "bindings" / "bench"
STORES = {"rust": "Rust (lsm-tree)", "cpp": "C++ (RocksDB)", "go": "Go (Pebble)"}
# The names that each program prints, with the label and the goal of their rows.
FIGURES = {
    "send_mib": ("Additional memory to send (MiB)", "≤ 64"),
    "install_mib": ("Additional memory to install (MiB)", "≤ 64"),
    "install_s": ("Whole installation (s)", ""),
    "finish_ms": ("Final, atomic step (ms)", "< 100"),
    "measure_read_percent": ("Share that `measure` reads (%)", "< 1"),
    "measure_error_percent": ("Error of `measure` (%)", "≤ 25"),
    "freed_percent": ("Space freed after a removal (%)", "≥ 80"),
    "freed_s": ("Time to free that space (s)", "≤ 60"),
    "engine_per_s": ("Writes per second, engine alone", ""),
    "node_per_s": ("Writes per second, one node", ""),
    "throughput_ratio": ("Node / engine", "≥ 0.75"),
}


def steps() -> list[Step]:
    """Builds the programs, unless they are up to date."""
    run([REPOSITORY / "bindings" / "bench" / "build.sh", PROGRAMS], REPOSITORY, os.environ)

    return [_step(store) for store in STORES]


def _step(store: str) -> Step:
    def measure(host: Host) -> dict[str, Sample]:
        with tempfile.TemporaryDirectory(dir=host.scratch) as directory:
            output = host.run(PROGRAMS / f"store-{store}", "--dir", directory, "--seconds", f"{host.seconds:g}")

        lines = (line.partition(" ") for line in output.splitlines())
        printed = {name: value for name, _, value in lines}
        return {store: {name: float(printed[name]) for name in FIGURES}}

    return Step(f"store-{store}", measure)


def full_table(results: Results) -> str:
    def figure(store: str, name: str) -> float | None:
        if name == "throughput_ratio" and results.divides_medians:
            return quotient(results.median(store, "node_per_s"), results.median(store, "engine_per_s"))
        return results.median(store, name)

    def row(name: str) -> list[str]:
        return [*FIGURES[name], *(number(figure(store, name)) for store in STORES)]

    return table(["Figure", "Goal", *STORES.values()], map(row, FIGURES))
