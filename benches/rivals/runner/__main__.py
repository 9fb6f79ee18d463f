"""Installs, measures and reports. Progress goes to stderr, the table to stdout."""

import json
import platform
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

from . import install, syncs, table
from .options import parse
from .processes import RunError, run, supervise
from .programs import BASELINE, CPUS, OURS, Program, Window
from .rounds import Results, run_rounds

INTERRUPTED = 130


def main() -> int:
    options = parse()
    supervise()
    install.TARGET.mkdir(parents=True, exist_ok=True)
    programs = [] if options.check_syncs else _prepare_ours(options)
    programs += [*map(_prepare_rival, options.rivals), *options.extra]
    programs = [replace(program, reads=options.reads, records=options.records) for program in programs]
    if options.install_only:
        return 0
    with tempfile.TemporaryDirectory(prefix="run-", dir=options.data_dir) as scratch:
        if options.check_syncs:
            return 0 if syncs.check(programs, Path(scratch)) else 1
        return _compare(programs, options, Path(scratch))


def _prepare_ours(options: Namespace) -> list[Program]:
    print(f"preparing {OURS}", file=sys.stderr)
    build = install.build_store_bench if options.records else install.build_raftyard
    paths = {OURS: options.raftyard or build(), BASELINE: options.baseline}
    return [
        Program(
            name, (str(path),), run([path, "--version"], install.TARGET, install.environment()).strip(), options.path
        )
        for name, path in paths.items()
        if path
    ]


def _prepare_rival(name: str) -> Program:
    print(f"preparing {name}", file=sys.stderr)
    path, version = install.build_rival(name)
    return Program(name, (str(path),), version)


def _compare(programs: Sequence[Program], options: Namespace, scratch: Path) -> int:
    window = Window(round(options.warmup * 1000), round(options.seconds * 1000))
    results = Results()
    try:
        run_rounds(programs, options.cases, options.rounds, window, scratch, results)
        status = 1 if results.failures else 0
    except KeyboardInterrupt:
        results.failures.append("interrupted")
        status = INTERRUPTED
    _report(programs, options, window, results)
    return status


def _report(programs: Sequence[Program], options: Namespace, window: Window, results: Results) -> None:
    cases = {case: table.summarize(programs, case, results) for case in options.cases}
    date, kernel = time.strftime("%Y-%m-%d"), platform.release()
    workload = f"durable, 128 B, {options.reads}% reads, --path {options.path}"
    workload += f", {options.records:,} records" if options.records else ""
    workload += f"; rounds: {options.rounds} of {options.seconds:g} s"
    print(f"\n{date}, Linux {kernel}, {CPUS} CPUs; {workload}\n")
    print(table.render([program.name for program in programs], cases))
    for failure in results.failures:
        print(f"INCOMPLETE: {failure.splitlines()[0]}")
    if options.json:
        document = {
            "date": date,
            "machine": {"kernel": kernel, "cpus": CPUS},
            "config": {
                "rounds": options.rounds,
                "path": options.path,
                "reads_percent": options.reads,
                "records": options.records,
                **asdict(window),
            },
            "versions": {program.name: program.version for program in programs},
            "cases": [{**case._asdict(), "programs": summaries} for case, summaries in cases.items()],
            "failures": results.failures,
        }
        options.json.write_text(json.dumps(document, indent=2, default=asdict) + "\n")


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (RunError, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
