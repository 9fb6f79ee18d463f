"""The command line. All arguments are validated here, before the measurements start."""

import argparse
import os
import re
import shlex
import shutil
from pathlib import Path

from . import install
from .programs import BASELINE, OURS, PATH, PATHS, READING_RIVALS, RIVALS, Case, Program

CASES = "1000x64,1000x1024,48x64,48x1024,10000x64,10000x1024"


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/bench/rivals.sh",
        description="Measures Raftyard and its rivals in interleaved rounds, all durable.",
    )
    add = parser.add_argument
    add("--rivals", type=_rivals, help=f"some of {','.join(RIVALS)}, or none (default: all that can run the load)")
    add("--cases", type=_cases, default=CASES, help="each is GROUPSxCONCURRENCY (default: %(default)s)")
    add("--rounds", type=count, default=5, help="how often each case runs (default: %(default)s)")
    add("--seconds", type=seconds, default=1.0, help="length of a window (default: %(default)s)")
    add("--warmup", type=seconds, default=0.3, help="seconds of load before each window (default: %(default)s)")
    add("--path", choices=PATHS, help=f"the --path of raftyard bench (default: {PATH})")
    add("--reads", type=_percent, default=0, metavar="PERCENT", help="the share of linearizable reads (default: 0)")
    add("--records", type=count, default=0, metavar="COUNT", help="compare LsmStore and Pebble with this many records")
    add("--raftyard", type=_executable, metavar="PATH", help="a prebuilt raftyard, or store_bench for --records")
    add("--baseline", type=_executable, metavar="PATH", help="an earlier raftyard, as one more column")
    add("--extra", type=_extra, action="append", default=[], metavar="NAME=COMMAND", help="a rival of your own")
    add("--json", type=_output, metavar="FILE", help="write the summary and every round's report here too")
    add("--data-dir", type=directory, default=install.TARGET, metavar="DIR", help="on the disk to measure")
    mode = parser.add_mutually_exclusive_group().add_argument
    mode("--install-only", action="store_true", help="build and install, but measure nothing")
    mode("--check-syncs", action="store_true", help="only check that each rival syncs before it responds")
    options = parser.parse_args()
    able = READING_RIVALS if options.reads or options.records else RIVALS
    if options.rivals is None:
        options.rivals = list(able)
    if not set(options.rivals) <= set(able):
        parser.error(f"only {', '.join(able)} can run --reads and --records; remove the others from --rivals")
    if (options.reads or options.records) and options.check_syncs:
        parser.error("--check-syncs checks only the writes to the log; remove --reads and --records")
    if options.records and options.path not in (None, "cluster"):
        parser.error("--records always measures a Cluster; remove --path")
    options.path = options.path or ("cluster" if options.records else PATH)
    names = [OURS, BASELINE, *options.rivals, *(extra.name for extra in options.extra)]
    if len(set(names)) < len(names):
        parser.error("--rivals and --extra: every column needs a unique name")
    return options


def _rivals(text: str) -> list[str]:
    names = [] if text == "none" else text.split(",")
    for name in names:
        if name not in RIVALS:
            raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(RIVALS)}")
    return names


def _cases(text: str) -> list[Case]:
    pairs = [case.split("x") for case in text.split(",")]
    if any(len(pair) != 2 for pair in pairs):
        raise argparse.ArgumentTypeError(f"{text!r} is not a list such as 1000x64,48x1024")
    return [Case(count(groups), count(concurrency)) for groups, concurrency in pairs]


def count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number above 0")
    return int(text)


def _percent(text: str) -> int:
    if not text.isdecimal() or int(text) > 100:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from 0 to 100")
    return int(text)


def seconds(text: str) -> float:
    if not re.fullmatch(r"\d*\.?\d+", text) or not 0.1 <= float(text) <= 60:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from 0.1 to 60")
    return float(text)


def _executable(text: str) -> Path:
    found = shutil.which(os.path.abspath(text)) or shutil.which(text)
    if not found:
        raise argparse.ArgumentTypeError(f"{text!r} is not a program")
    return Path(found).absolute()


def _extra(text: str) -> Program:
    name, _, command = text.partition("=")
    words = shlex.split(command)
    if not name or not words:
        raise argparse.ArgumentTypeError(f"{text!r} is not NAME=COMMAND")
    return Program(name, (str(_executable(words[0])), *words[1:]), "unknown")


def directory(text: str) -> Path:
    if not os.path.isdir(text) or not os.access(text, os.W_OK):
        raise argparse.ArgumentTypeError(f"{text!r} is not a writable directory")
    return Path(text).resolve()


def _output(text: str) -> Path:
    path = Path(text)
    if path.is_dir():
        raise argparse.ArgumentTypeError(f"{text!r} is a directory")
    return directory(str(path.parent)) / path.name
