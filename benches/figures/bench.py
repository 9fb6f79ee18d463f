"""The subjects that `raftyard bench` measures."""

import json
from typing import Any

from .host import Host, Step
from .markdown import number, table, with_spread
from .results import Results, Sample

PATHS = {
    "machine": "`StateMachine`",
    "engine": "`Engine`",
    "store": "`Store`",
    "cluster": "`Cluster`, sent to the leader's node",
    "forwarded": "`Cluster`, all sent to one node",
}
DRIVERS = ["io_uring", "epoll", "epoll_buffered"]
DRIVER_LOADS = [1, 64, 1024]
GROUP_COUNTS = [1000, 10_000, 100_000]
CLOSED_LOOPS = [f"--path {path} --concurrency 1" for path in PATHS if path != "engine"]
OPEN_LOOPS = ["--path store --rate 500 --nodes 1", "--path store --rate 5000"]


def sample_of(report: dict[str, Any]) -> Sample:
    """Reads the figures that the reports of Raftyard and of its rivals have in common."""
    return {
        "rate": report["throughput_ops_per_s"],
        "cpu_us": report["cpu_us_per_op"],
        "p50_us": report["latency_us"]["p50"],
        "p99_us": report["latency_us"]["p99"],
        "unknown": report["unknown"],
    }


def _step(case: str, flags: str) -> Step:
    def measure(host: Host) -> dict[str, Sample]:
        milliseconds = round(host.seconds * 1000)
        window = f"--duration {milliseconds}ms --warmup {milliseconds // 2}ms --no-pause"
        host.run("raftyard", "bench", *flags.split(), *window.split(), "--json", "report.json")
        report = json.loads((host.scratch / "report.json").read_text())
        sample, paced = sample_of(report), report["paced_floor"]
        sample["baseline_p50_us"] = sample["p50_us"] / report["p50_over_paced_floor" if paced else "p50_over_floor"]
        sample["p50_ratio"] = sample["p50_us"] / sample["baseline_p50_us"]
        sample["p99_ratio"] = report["p99_over_paced_floor" if paced else "p99_over_contended_floor"]
        return {case: sample}

    return Step(flags, measure)


def path_steps() -> list[Step]:
    return [_step(path, f"--path {path} --concurrency 1024") for path in PATHS]


def path_table(results: Results) -> str:
    def row(path: str) -> list[str]:
        cpu, ratio = results.median(path, "cpu_us"), results.ratio(path, "machine", "cpu_us")
        latencies = (number(results.median(path, figure), 1e-3) for figure in ("p50_us", "p99_us"))
        return [PATHS[path], with_spread(results, path, "rate"), number(cpu), number(ratio), *latencies]

    headings = ["Path", "Writes per second", "CPU per write (µs)", "Relative CPU", "p50 (ms)", "p99 (ms)"]
    return table(headings, map(row, PATHS))


def driver_steps() -> list[Step]:
    return [
        _step(f"{driver} {load}", f"--path store --concurrency {load} --io-driver {driver}")
        for load in DRIVER_LOADS
        for driver in DRIVERS
    ]


def driver_table(results: Results) -> str:
    def row(load: int, driver: str) -> list[str]:
        case = f"{driver} {load}"
        ratios = (results.ratio(case, f"io_uring {load}", figure) for figure in ("rate", "p50_us", "cpu_us"))
        return [f"`{driver}`", f"{load:,}", with_spread(results, case, "rate"), *map(number, ratios)]

    headings = ["Driver", "In flight", "Writes per second", "Relative throughput", "Relative p50", "Relative CPU"]
    return table(headings, (row(load, driver) for load in DRIVER_LOADS for driver in DRIVERS))


def latency_steps() -> list[Step]:
    return [_step(flags, flags) for flags in CLOSED_LOOPS + OPEN_LOOPS]


def latency_table(results: Results) -> str:
    figures = {
        "p50_us": "p50 (µs)",
        "p99_us": "p99 (µs)",
        "baseline_p50_us": "Baseline p50 (µs)",
        "p50_ratio": "Ratio at p50",
        "p99_ratio": "Ratio at p99",
    }
    rows = (
        [f"`{flags}`", *(number(results.median(flags, figure)) for figure in figures)]
        for flags in CLOSED_LOOPS + OPEN_LOOPS
    )
    return table(["Flags", *figures.values()], rows)


def group_steps() -> list[Step]:
    return [_step(str(groups), f"--groups {groups} --concurrency 1024") for groups in GROUP_COUNTS]


def group_table(results: Results) -> str:
    def row(case: str) -> list[str]:
        ratio, cpu = results.ratio(case, str(GROUP_COUNTS[0]), "rate"), results.median(case, "cpu_us")
        return [f"{int(case):,}", with_spread(results, case, "rate"), number(ratio), number(cpu)]

    headings = ["Groups", "Writes per second", "Relative throughput", "CPU per write (µs)"]
    return table(headings, (row(str(groups)) for groups in GROUP_COUNTS), labels=0)
