"""The subjects, and the pages and the chart that follow from their stored results."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from runner.processes import RunError

from . import bench, bindings, comparison, programs, reads, records, stores
from .host import REPOSITORY, Step
from .markdown import replace_regions
from .results import Origin, Results

PAGE = REPOSITORY / "docs" / "performance.md"
README = REPOSITORY / "README.md"
CHART = REPOSITORY / "docs" / "images" / "throughput.svg"
# Below this share, a table does not mention CPU steal.
STEAL_MIN = 0.02


@dataclass(frozen=True)
class Subject:
    steps: Callable[[], list[Step]]
    table: Callable[[Results], str]
    # A subject whose runs are long, and which compares no throughputs, runs only once.
    has_rounds: bool = True


# Each name is also that of a region in PAGE.
SUBJECTS = {
    "paths": Subject(bench.path_steps, bench.path_table),
    "drivers": Subject(bench.driver_steps, bench.driver_table),
    "records": Subject(records.steps, records.full_table),
    "rivals": Subject(comparison.steps, comparison.full_table),
    "reads": Subject(reads.steps, reads.full_table),
    "mixes": Subject(bench.mix_steps, bench.mix_table),
    "bindings": Subject(bindings.steps, bindings.full_table),
    "groups": Subject(bench.group_steps, bench.group_table),
    "ranges": Subject(programs.ranges_steps, programs.ranges_table),
    "stores": Subject(stores.steps, stores.full_table),
    "latency": Subject(bench.latency_steps, bench.latency_table),
    "cores": Subject(programs.core_steps, programs.core_table),
    "splits": Subject(programs.split_steps, programs.split_table, has_rounds=False),
    "scheduler": Subject(programs.scheduler_steps, programs.scheduler_table, has_rounds=False),
    "rest": Subject(programs.rest_steps, programs.rest_table, has_rounds=False),
    "idle": Subject(programs.idle_steps, programs.idle_table, has_rounds=False),
    "overload": Subject(programs.overload_steps, programs.overload_table, has_rounds=False),
    "retries": Subject(programs.retry_steps, programs.retry_table, has_rounds=False),
    "networks": Subject(programs.network_steps, programs.network_table, has_rounds=False),
    "bottlenecks": Subject(programs.bottleneck_steps, programs.bottleneck_table, has_rounds=False),
}


def render() -> dict[Path, str]:
    """Returns the new contents of the files. The region of a subject without stored results stays as it is."""
    stored = {name: results for name in SUBJECTS if (results := Results.load(name))}
    if not stored:
        return {}
    [(usual, _)] = Counter(results.origin for results in stored.values()).most_common(1)
    regions = {name: f"{SUBJECTS[name].table(each)}\n\n{_caption(each, usual)}" for name, each in stored.items()}
    files = {PAGE: _replace(PAGE, {**regions, "origin": _method(list(stored.values()), usual)})}
    if rivals := stored.get("rivals"):
        headline = comparison.headline(stored["records"], rivals, stored.get("reads"))
        files[README] = _replace(README, {"headline": headline})
        if chart := comparison.draw_chart(rivals):
            files[CHART] = chart
    return files


def from_other_runs(origin: Origin) -> list[str]:
    """Returns the subjects that have no results from this build, host and day."""
    return [name for name in SUBJECTS if not (results := Results.load(name)) or results.origin != origin]


def _method(stored: list[Results], usual: Origin) -> str:
    sentences = [f"The figures were measured {_describe(usual)}."]
    if not from_other_runs(usual):
        sentences.append(f"The measurements took {sum(results.elapsed_s for results in stored) / 60:.0f} minutes.")
    if all(results.divides_medians for results in stored):
        sentences.append("Each ratio divides the medians that its table shows.")
    else:
        sentences.append("A ratio may be the median of the ratios within a round.")
    return " ".join(sentences)


def _replace(page: Path, regions: dict[str, str]) -> str:
    try:
        return replace_regions(page.read_text(), regions)
    except LookupError as error:
        raise RunError(f"{page}: {error}; restore them, and run scripts/bench/figures.sh --render") from error


def _describe(origin: Origin) -> str:
    return f"on {origin.date} with {origin.build}, on {origin.hardware}"


def _caption(results: Results, usual: Origin) -> str:
    sentences = [f"Medians of {results.rounds} rounds." if results.rounds > 1 else "One run."]
    if results.origin != usual:
        sentences.append(f"This table was measured {_describe(results.origin)}.")
    if results.steal >= STEAL_MIN:
        sentences.append(f"The hypervisor took {results.steal:.0%} of the CPU time.")
    if results.failures:
        sentences.append(f"Runs that failed and are missing: {len(results.failures)}.")
    for case in results.samples:
        if unknown := sum(results.values(case, "unknown").values()):
            sentences.append(f"Operations with an unknown outcome in `{case}`: {unknown:,}.")
    return " ".join(sentences)
