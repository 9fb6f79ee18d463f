"""Compares C, C++ and Go with Rust, and Go with dragonboat."""

import os
import tempfile

from runner import install
from runner.processes import run
from runner.programs import Case, Program, Window, go_environment

from .bench import sample_of
from .host import REPOSITORY, TARGET, TIMEOUT_S, Host, Step
from .markdown import number, ratio, table, with_spread
from .results import Results, Sample

PROGRAMS = TARGET / "bindings" / "bench"
NAMES = {
    "rust": "Rust",
    "c": "C",
    "cpp": "C++",
    "go": "Go",
    "go-async": "Go, `ProposeAsync`",
    "go-defaults": "Go, default settings",
    "tiglabs": "Go, tiglabs API",
    "dragonboat": "dragonboat",
}
LANGUAGES = ["rust", "c", "cpp", "go"]
CLIENTS = 1024
# The program, the trait and the number of groups.
CASES = [
    *((name, "engine", 1000) for name in [*LANGUAGES, "go-async", "tiglabs", "go-defaults"]),
    *((name, "cluster", 1000) for name in [*LANGUAGES, "go-async"]),
    *((name, "store", 1000) for name in [*LANGUAGES, "go-async"]),
    ("dragonboat", "", 1000),
    ("go", "store", 48),
    ("dragonboat", "", 48),
]


def _case(name: str, path: str, groups: int) -> str:
    return f"{name}/{path}/{groups}"


def steps() -> list[Step]:
    """Builds the programs, unless they are up to date."""
    run([REPOSITORY / "bindings" / "bench" / "build.sh", PROGRAMS], REPOSITORY, os.environ)
    rival, version = install.build_rival("dragonboat")

    def sample(host: Host, name: str, path: str, groups: int) -> Sample:
        if name == "dragonboat":
            window = Window(warmup_ms=300, duration_ms=round(host.seconds * 1000))
            [report] = Program(name, (str(rival),), version).measure([Case(groups, CLIENTS)], window, host.scratch)
            return sample_of(report)
        with tempfile.TemporaryDirectory(dir=host.scratch) as directory:
            variants = {"tiglabs": "tiglabs", "go-async": f"{path}-async", "go-defaults": f"{path}-defaults"}
            arguments = [variants.get(name, path), str(groups), f"{host.seconds:g}", directory]
            program = PROGRAMS / (name if name in LANGUAGES else "go")
            env = install.environment() if name == "go-defaults" else go_environment("dragonboat")
            rate, cpu_us = run([program, *arguments], host.scratch, env, TIMEOUT_S + host.seconds).split()[-2:]
        return {"rate": float(rate), "cpu_us": float(cpu_us)}

    def step(case: tuple[str, str, int]) -> Step:
        return Step(_case(*case), lambda host: {_case(*case): sample(host, *case)})

    return [step(case) for case in CASES]


def full_table(results: Results) -> str:
    def row(name: str, path: str, groups: int) -> list[str]:
        case = _case(name, path, groups)
        others = [_case("rust", path, groups), _case("dragonboat", "", groups)]
        ratios = (ratio(results, case, other, "rate") for other in others)
        figures = [with_spread(results, case, "rate"), number(results.median(case, "cpu_us"))]
        return [NAMES[name], path.title(), f"{groups:,}", *figures, *(number(each) if each else "" for each in ratios)]

    headings = ["Program", "API", "Groups", "Writes per second", "CPU per write (µs)"]
    return table([*headings, "Against Rust", "Against dragonboat"], (row(*case) for case in CASES), labels=2)
