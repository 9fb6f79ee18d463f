"""Builds, measures and renders. The results of each subject are stored as soon as it has finished."""

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from runner.options import count, directory, seconds
from runner.processes import RunError, supervise

from . import host as hosts
from .host import TARGET, Host, Step
from .results import Origin, Results
from .subjects import SUBJECTS, from_other_runs, render

INTERRUPTED = 130
# A program may fail, and its output may lack a figure or be malformed.
STEP_ERRORS = (RunError, OSError, LookupError, TypeError, ValueError, ArithmeticError)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench/figures.sh",
        description="Regenerates the tables of docs/performance.md, the chart and the README's headline. "
        "Without arguments, it measures all subjects with one build. The defaults are chosen to fit into an hour.",
    )
    add = parser.add_argument
    add("subjects", nargs="*", metavar="SUBJECT", help=f"some of {', '.join(SUBJECTS)} (default: all)")
    add("--rounds", type=count, default=3, help="how often each case runs (default: %(default)s)")
    add("--seconds", type=seconds, default=2.0, help="length of most windows (default: %(default)s)")
    add("--binaries", type=directory, metavar="DIR", help="use these programs, which must be built from this tree")
    add("--data-dir", type=directory, metavar="DIR", help="on the disk to measure (default: the target directory)")
    mode = parser.add_mutually_exclusive_group().add_argument
    mode("--build-only", action="store_true", help="build Raftyard and its rivals, but measure nothing")
    mode("--render", action="store_true", help="only write the pages again from benches/figures/results")
    mode("--check", action="store_true", help="only check that the pages match benches/figures/results")
    options = parser.parse_args()
    if unknown := set(options.subjects) - set(SUBJECTS):
        parser.error(f"{', '.join(sorted(unknown))}: the subjects are {', '.join(SUBJECTS)}")
    return options


def main() -> int:
    options = parse()
    if options.check:
        return check()
    supervise()
    try:
        status = 0 if options.render else measure(options)
    except KeyboardInterrupt:
        log("interrupted; the finished subjects are kept")
        status = INTERRUPTED
    if not options.build_only:
        for path, text in render().items():
            path.write_text(text)
            log(f"wrote {path}")
    return status


def check() -> int:
    outdated = [path for path, text in render().items() if path.read_text() != text]
    for path in outdated:
        log(f"{path} does not match the stored results; run scripts/bench/figures.sh --render")
    return int(bool(outdated))


def measure(options: argparse.Namespace) -> int:
    if not options.binaries:
        hosts.build()
    plans, failed = {}, []
    for name in options.subjects or SUBJECTS:
        try:
            plans[name] = SUBJECTS[name].steps()
        except RunError as error:
            log(f"cannot prepare {name}: {error}")
            failed.append(name)
    if not options.build_only:
        failed += measure_subjects(plans, options)
    if failed:
        log(f"some runs failed; repeat them with: scripts/bench/figures.sh {' '.join(failed)}")
    return int(bool(failed))


def measure_subjects(plans: dict[str, list[Step]], options: argparse.Namespace) -> list[str]:
    """Returns the subjects in which a run failed. A subject without any sample keeps its earlier results."""
    failed, started = [], time.monotonic()
    TARGET.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="figures-", dir=options.data_dir or TARGET) as scratch:
        host = Host(options.binaries or TARGET / "release", Path(scratch), options.seconds)
        origin = hosts.origin(host)
        log(f"{origin.build} on {origin.hardware}")
        for position, (name, steps) in enumerate(plans.items(), 1):
            log(f"== {name} ({position} of {len(plans)}), {time.monotonic() - started:.0f} s after the start")
            results = run_rounds(steps, options.rounds if SUBJECTS[name].has_rounds else 1, host, origin)
            if results.samples:
                results.store(name)
                log(SUBJECTS[name].table(results))
            if results.failures:
                failed.append(name)
    log(f"== the measurements took {time.monotonic() - started:.0f} s")
    if others := from_other_runs(origin):
        log(f"the page mixes several runs; complete it with: scripts/bench/figures.sh {' '.join(others)}")
    return failed


def run_rounds(steps: Sequence[Step], rounds: int, host: Host, origin: Origin) -> Results:
    results = Results(origin, rounds, divides_medians=True)
    stolen_before, total_before = hosts.cpu_ticks()
    subject_started = time.monotonic()
    for number in range(1, rounds + 1):
        # Every other round runs in reverse order, so that drift in the host's speed favours no case.
        for step in steps if number % 2 else reversed(steps):
            # The files that the previous step has removed would otherwise slow this step's fsyncs.
            os.sync()
            log(f"round {number}/{rounds}  {step.label} ", end="")
            started = time.monotonic()
            try:
                for case, sample in step.measure(host).items():
                    results.samples.setdefault(case, {})[str(number)] = sample
                log(f"({time.monotonic() - started:.0f} s)")
            except STEP_ERRORS as error:
                results.failures.append(f"round {number}: {step.label}")
                log(f"FAILED: {error}")
    stolen, total = hosts.cpu_ticks()
    results.steal = round((stolen - stolen_before) / max(total - total_before, 1), 3)
    results.elapsed_s = round(time.monotonic() - subject_started)
    return results


def log(message: str, end: str = "\n") -> None:
    print(message, end=end, file=sys.stderr, flush=True)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RunError, OSError) as error:
        sys.exit(f"error: {error}")
