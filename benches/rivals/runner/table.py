"""Medians, spreads and ratios of the rounds, as data and as an aligned table."""

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from .programs import OURS, Case, Program, Report
from .rounds import Results

# For each JSON key: the heading, and a function that reads the figure from a report.
FIGURES: dict[str, tuple[str, Callable[[Report], float]]] = {
    "ops_per_s": ("ops/s", lambda report: report["throughput_ops_per_s"]),
    "p50_ms": ("p50, ms", lambda report: report["latency_us"]["p50"] / 1000),
    "p99_ms": ("p99, ms", lambda report: report["latency_us"]["p99"] / 1000),
    "cpu_us_per_op": ("CPU/op, us", lambda report: report["cpu_us_per_op"]),
}
NOTES = {"etcd": "one group", "nats": "one stream", "redis": "unreplicated"}
LEGEND = "Medians of the rounds, ± half their range. Ratios are taken within each round."


@dataclass(frozen=True)
class Spread:
    median: float
    min: float
    max: float

    @staticmethod
    def of(values: Sequence[float]) -> Spread:
        return Spread(statistics.median(values), min(values), max(values))

    def __str__(self) -> str:
        decimals = sum(self.median < limit for limit in (100, 10, 0.1))
        percent = f"±{(self.max - self.min) / 2 / (self.median or 1):.0%}"
        return f"{self.median:,.{decimals}f} {percent:>5}"


@dataclass(frozen=True)
class Summary:
    """One program in one case."""

    figures: dict[str, Spread]
    ours_over_theirs: dict[str, Spread]
    rounds: Mapping[int, Report]


def summarize(programs: Sequence[Program], case: Case, results: Results) -> dict[str, Summary]:
    """Returns summaries by program name. Programs without a report are omitted."""
    ours = results.reports.get((OURS, case), {})
    summaries = {}
    for program in programs:
        its_case = program.case_for(case)
        if its_case and (theirs := results.reports.get((program.name, its_case))):
            figures = {key: Spread.of(list(map(read, theirs.values()))) for key, (_, read) in FIGURES.items()}
            summaries[program.name] = Summary(figures, {} if theirs is ours else _ratios(ours, theirs), theirs)
    return summaries


def _ratios(above: Mapping[int, Report], below: Mapping[int, Report]) -> dict[str, Spread]:
    ratios = {}
    for key, (_, read) in FIGURES.items():
        shared = [number for number in above if number in below and read(below[number])]
        if shared:
            ratios[key] = Spread.of([read(above[number]) / read(below[number]) for number in shared])
    return ratios


def render(names: Sequence[str], cases: Mapping[Case, Mapping[str, Summary]]) -> str:
    """A column for each name and a block of rows for each case."""
    heading = [["", *names], ["", *(NOTES.get(name, "") for name in names)]]
    blocks = {case: _rows([summaries.get(name) for name in names]) for case, summaries in cases.items() if summaries}
    all_rows = heading + [row for rows in blocks.values() for row in rows]
    widths = [max(map(len, column)) for column in zip(*all_rows, strict=True)]

    def align(row: Sequence[str]) -> str:
        return "   ".join([row[0].ljust(widths[0]), *map(str.rjust, row[1:], widths[1:], strict=True)]).rstrip()

    lines = list(map(align, heading))
    for case, rows in blocks.items():
        lines += [f"{case} ".ljust(len(lines[0]), "-"), *map(align, rows)]
    return "\n".join([*lines, "", *_scaling(cases), LEGEND])


def _rows(columns: Sequence[Summary | None]) -> list[list[str]]:
    rows = []
    for key, (heading, _) in FIGURES.items():
        rows.append([heading, *(str(column.figures[key]) if column else "" for column in columns)])
        rows.append(
            ["  ours/theirs", *(str(column.ours_over_theirs.get(key, "")) if column else "" for column in columns)]
        )
    unknown = [sum(report["unknown"] for report in column.rounds.values()) if column else 0 for column in columns]
    rows.append(["failed ops", *(f"{count:,}" if count else "" for count in unknown)])
    return [row for row in rows if any(row[1:])]


def _scaling(cases: Mapping[Case, Mapping[str, Summary]]) -> list[str]:
    """For group counts that no rival runs, compares Raftyard with its own result on 1,000 groups."""
    lines = []
    for case, summaries in cases.items():
        fewer = cases.get(case._replace(groups=1000), {})
        if case.groups > 1000 and OURS in summaries and OURS in fewer:
            ratio = _ratios(summaries[OURS].rounds, fewer[OURS].rounds).get("ops_per_s", "no round has both")
            lines.append(f"Our ops/s on {case}, over those on 1,000 groups: {ratio}")
    return lines
