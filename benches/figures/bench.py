"""The subjects that `raftyard bench` measures."""

import json
from typing import Any

from .host import Host, Step
from .markdown import number, quotient, ratio, table, with_spread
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
MIX_GROUPS = 48
MIX_CLIENTS = 1024
# The flags and the label of each load on the ready-made store.
MIXES = {
    "writes": ("--store lsm", "Only writes, of 128 bytes to uniform keys"),
    "a": ("--mix a", "A: 50% reads"),
    "b": ("--mix b", "B: 95% reads"),
    "c": ("--mix c", "C: only reads"),
}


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
        p99_ratio = report["p99_over_paced_floor" if paced else "p99_over_contended_floor"]
        sample["baseline_p99_us"] = sample["p99_us"] / p99_ratio
        return {case: sample}

    return Step(flags, measure)


def path_steps() -> list[Step]:
    return [_step(path, f"--path {path} --concurrency 1024") for path in PATHS]


def path_table(results: Results) -> str:
    def row(path: str) -> list[str]:
        cpu = results.median(path, "cpu_us")
        relative = ratio(results, path, "machine", "cpu_us")
        latencies = (number(results.median(path, figure), 1e-3) for figure in ("p50_us", "p99_us"))
        return [PATHS[path], with_spread(results, path, "rate"), number(cpu), number(relative), *latencies]

    headings = ["Path", "Writes per second", "CPU per write (µs)", "Relative CPU", "p50 (ms)", "p99 (ms)"]
    return table(headings, map(row, PATHS))


def mix_steps() -> list[Step]:
    load = f"--groups {MIX_GROUPS} --concurrency {MIX_CLIENTS}"
    return [_step(mix, f"{flags} {load}") for mix, (flags, _) in MIXES.items()]


def mix_table(results: Results) -> str:
    def row(mix: str) -> list[str]:
        latencies = (number(results.median(mix, figure), 1e-3) for figure in ("p50_us", "p99_us"))
        return [MIXES[mix][1], with_spread(results, mix, "rate"), number(results.median(mix, "cpu_us")), *latencies]

    return table(["Mix", "Operations per second", "CPU per operation (µs)", "p50 (ms)", "p99 (ms)"], map(row, MIXES))


def driver_steps() -> list[Step]:
    return [
        _step(f"{driver} {load}", f"--path store --concurrency {load} --io-driver {driver}")
        for load in DRIVER_LOADS
        for driver in DRIVERS
    ]


def driver_table(results: Results) -> str:
    def row(load: int, driver: str) -> list[str]:
        case = f"{driver} {load}"
        figures = [ratio(results, case, f"io_uring {load}", figure) for figure in ("rate", "p50_us", "cpu_us")]
        if results.divides_medians:
            figures[1:] = [results.median(case, figure) for figure in ("p50_us", "cpu_us")]
        return [f"`{driver}`", f"{load:,}", with_spread(results, case, "rate"), *map(number, figures)]

    headings = ["Driver", "In flight", "Writes per second", "Relative throughput"]
    headings += ["p50 (µs)", "CPU per write (µs)"] if results.divides_medians else ["Relative p50", "Relative CPU"]
    return table(headings, (row(load, driver) for load in DRIVER_LOADS for driver in DRIVERS))


def latency_steps() -> list[Step]:
    return [_step(flags, flags) for flags in CLOSED_LOOPS + OPEN_LOOPS]


def latency_table(results: Results) -> str:
    columns = {"p50_us": "p50 (µs)", "p99_us": "p99 (µs)", "baseline_p50_us": "Baseline p50 (µs)"}
    if results.divides_medians:
        columns["baseline_p99_us"] = "Baseline p99 (µs)"

    def over_baseline(flags: str, percentile: str) -> float | None:
        if not results.divides_medians:
            return results.median(flags, f"{percentile}_ratio")
        return quotient(results.median(flags, f"{percentile}_us"), results.median(flags, f"baseline_{percentile}_us"))

    def row(flags: str) -> list[str]:
        figures = [results.median(flags, figure) for figure in columns]
        figures += [over_baseline(flags, percentile) for percentile in ("p50", "p99")]
        return [f"`{flags}`", *map(number, figures)]

    return table(["Flags", *columns.values(), "Ratio at p50", "Ratio at p99"], map(row, CLOSED_LOOPS + OPEN_LOOPS))


def group_steps() -> list[Step]:
    return [_step(str(groups), f"--groups {groups} --concurrency 1024") for groups in GROUP_COUNTS]


def group_table(results: Results) -> str:
    def row(case: str) -> list[str]:
        relative = ratio(results, case, str(GROUP_COUNTS[0]), "rate")
        cpu = results.median(case, "cpu_us")
        return [f"{int(case):,}", with_spread(results, case, "rate"), number(relative), number(cpu)]

    headings = ["Groups", "Writes per second", "Relative throughput", "CPU per write (µs)"]
    return table(headings, (row(str(groups)) for groups in GROUP_COUNTS), labels=0)
