"""Interleaved rounds: every program runs every case once before any case is repeated."""

import os
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from .processes import RunError
from .programs import FIXED_GROUPS, Case, Program, Report, Window


@dataclass
class Results:
    # Keyed by program name and case, then by round.
    reports: dict[tuple[str, Case], dict[int, Report]] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)


def run_rounds(
    programs: Sequence[Program], cases: Sequence[Case], count: int, window: Window, scratch: Path, results: Results
) -> None:
    """Updates `results` after each step, so that an interrupted run keeps its partial results."""
    steps = _plan(programs, cases)
    began = time.monotonic()
    for number in range(1, count + 1):
        # Every other round runs in reverse order, so that drift in the host's speed favours no program.
        for program, its_cases in steps if number % 2 else reversed(steps):
            size = "" if program.name in FIXED_GROUPS else f"{its_cases[0].groups:,} groups"
            label = f"round {number}/{count}  {program.name:<10} {size:>13}"
            print(f"{time.monotonic() - began:4.0f} s  {label} ", end="", file=sys.stderr, flush=True)
            _sync_removals(scratch)
            try:
                reports = program.measure(its_cases, window, scratch)
            except RunError as error:
                results.failures.append(f"{' '.join(label.split())}: {error}")
                print(f" FAILED: {error}", file=sys.stderr)
                continue
            for case, report in zip(its_cases, reports, strict=True):
                results.reports.setdefault((program.name, case), {})[number] = report
                print(f"{report['throughput_ops_per_s']:>11,.0f}/s at {case.concurrency:,}", end="", file=sys.stderr)
            print(file=sys.stderr)


def _plan(programs: Sequence[Program], cases: Sequence[Case]) -> list[tuple[Program, list[Case]]]:
    """Returns one step per program and group count, so that a rival starts only once for all concurrencies."""
    steps: dict[tuple[Program, int], set[Case]] = {}
    for case in cases:
        for program in programs:
            if its_case := program.case_for(case):
                steps.setdefault((program, its_case.groups), set()).add(its_case)
    return [(program, sorted(its_cases)) for (program, _), its_cases in steps.items()]


def _sync_removals(directory: Path) -> None:
    """Syncs the removal of the previous program's files, which would otherwise slow the next program's fsyncs."""
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
