"""The subjects that have a dedicated benchmark program."""

import json
import re
from collections.abc import Sequence

from runner.processes import RunError

from .host import REPOSITORY, Host, Step
from .markdown import number, ratio, table, with_spread
from .results import Results, Sample

# The labels that ranges-bench prints, and those of the table.
RANGES_SETUPS = {
    "Cluster": "`Cluster`",
    "one sync per partition's batch": "The store alone, with one sync per partition's batch",
    "one sync for all writes in flight": "The store alone, with one sync per 1,024 writes",
    "no sync": "The store alone, without syncs",
}
SCHEDULER_EVENTS = {
    "start": "The catalog has a new leader",
    "dead node": "A node is dead",
    "added node": "An empty node is added",
    "zone outage": "A zone is down",
}
REST_PARTITIONS = ["100", "10000"]
REST_FIGURES = ["busiest", "median", "traffic"]
SPLIT_PERIODS = ["with a split", "without a split"]
CORE_SETUPS = ["1 core", "4 cores", "4 cores, and the store accepts concurrent batches"]
IDLE_GROUP_COUNTS = ["100", "10000", "100000"]
# With fewer groups, the growth of a process's memory is mostly noise.
MEMORY_GROUPS_MIN = 10_000
# The key in the JSON of the program `scale`, the heading and the scale of each figure.
IDLE_FIGURES = [
    ("create_seconds", "Creating all groups durably (s)", 1),
    ("idle_cpu_percent", "CPU use of an idle node (% of a core)", 1),
    ("heartbeat_bytes_a_second", "Heartbeats between two nodes (B/s)", 1),
    ("resident_bytes_a_replica", "Memory per replica (B)", 1),
    ("taken_over_p50_ms", "Failover after a node is killed, p50 (s)", 1e-3),
    ("taken_over_p99_ms", "Failover after a node is killed, p99 (s)", 1e-3),
    ("all_back_seconds", "Recovery after all nodes are killed (s)", 1),
]
# The options of `pressure retries`, and their labels.
RETRY_SETUPS = {
    "": "None (6 partitions)",
    "--partitions 300": "`--partitions 300`",
    "--drop-only": "`--drop-only` (the clients pass no deadline)",
}
# The pattern in the output of `pressure overload`, and the heading of each figure.
OVERLOAD_FIGURES = [
    (r"^peak before +(\d+)", "Peak writes per second"),
    (r"([\d.]+) times the peak", "Offered, in peaks"),
    (r"(\d+) % of the peaks", "Successful (% of peak)"),
    (r"p99 ([\d.]+)", "p99 (ms)"),
    (r"(\d+) MiB peak above idle", "Memory growth (MiB)"),
    (r"the limit is (\d+) MiB", "Memory limit (MiB)"),
]


def _find(pattern: str, output: str) -> list[float]:
    found = re.search(pattern, output, re.MULTILINE)
    if not found:
        raise RunError(f"the output does not match {pattern!r}:\n{output}")
    return [float(group) for group in found.groups()]


def ranges_steps() -> list[Step]:
    def measure(host: Host) -> dict[str, Sample]:
        output = host.run("ranges-bench", "throughput", "--rounds=1", f"--millis={round(host.seconds * 1000)}")
        return {setup: {"rate": _find(rf"{setup} +(\d+) writes/s", output)[0]} for setup in RANGES_SETUPS}

    return [Step("ranges-bench throughput", measure)]


def ranges_table(results: Results) -> str:
    rows = (
        [label, with_spread(results, setup, "rate"), number(ratio(results, "Cluster", setup, "rate"))]
        for setup, label in RANGES_SETUPS.items()
    )
    return table(["Setup", "Writes per second", "`Cluster` / this setup"], rows)


def split_steps() -> list[Step]:
    def measure(host: Host) -> dict[str, Sample]:
        output, times = host.run("ranges-bench", "pause"), r".*?\(([\d.]+) times\)" * 3
        return {
            period: dict(zip(("p50", "p90", "max"), _find(period + times, output), strict=True))
            for period in SPLIT_PERIODS
        }

    return [Step("ranges-bench pause", measure)]


def split_table(results: Results) -> str:
    rows = (
        [period.capitalize(), *(number(results.median(period, figure)) for figure in ("p50", "p90", "max"))]
        for period in SPLIT_PERIODS
    )
    return table(["Slowest write / median write", "p50", "p90", "Maximum"], rows)


def scheduler_steps() -> list[Step]:
    def measure(host: Host) -> dict[str, Sample]:
        output = host.run("ranges-bench", "scheduler", "--partitions=1000000")
        times = r": (\S+) s in all, longest round (\S+) s"
        time, longest = _find("^start" + times, output)
        samples: dict[str, Sample] = {"start": {"time": time, "longest": longest}}
        for event in list(SCHEDULER_EVENTS)[1:]:
            found = _find(rf"^{event}{times}, moved (\S+)", output)
            samples[event] = dict(zip(("time", "longest", "moved"), found, strict=True))
        [rest], [mib, leaders] = _find(r"at rest: (\d+)", output), _find(r"(\d+) MiB and (\d+) leaders", output)
        return {**samples, "steady": {"rest": rest, "mib": mib, "leaders": leaders}}

    return [Step("ranges-bench scheduler", measure)]


def scheduler_table(results: Results) -> str:
    rows = (
        [label, *(number(results.median(event, figure)) for figure in ("time", "longest", "moved"))]
        for event, label in SCHEDULER_EVENTS.items()
    )
    rest, mib, leaders = (results.median("steady", figure) or 0 for figure in ("rest", "mib", "leaders"))
    return (
        table(["Event", "Time of all rounds (s)", "Longest round (s)", "Moved data / minimum"], rows)
        + f"\n\nA round at rest takes {rest:.0f} µs."
        + f" A minute of steady load moved {mib:.0f} MiB and {leaders:.0f} leaders."
    )


def rest_steps() -> list[Step]:
    def step(partitions: str) -> Step:
        def measure(host: Host) -> dict[str, Sample]:
            output = host.run("ranges-bench", "rest", "--nodes=64", f"--partitions={partitions}")
            found = _find(r"busiest node: (\S+) .* median node: (\S+) %\nall traffic: (\d+)", output)
            return {partitions: dict(zip(REST_FIGURES, found, strict=True))}

        return Step(f"ranges-bench rest --partitions {partitions}", measure)

    return [step(partitions) for partitions in REST_PARTITIONS]


def rest_table(results: Results) -> str:
    rows = (
        [f"{int(partitions):,}", *(number(results.median(partitions, figure)) for figure in REST_FIGURES)]
        for partitions in REST_PARTITIONS
    )
    return table(["Partitions", "Catalog's leader (% of a core)", "Median node (%)", "All traffic (kB/s)"], rows)


def core_steps() -> list[Step]:
    def measure(host: Host) -> dict[str, Sample]:
        rates = _find(r"median +(\d+) +(\d+) +(\d+)", host.run("pressure", "cores", "--rounds=1"))
        return {setup: {"rate": rate} for setup, rate in zip(CORE_SETUPS, rates, strict=True)}

    return [Step("pressure cores", measure)]


def core_table(results: Results) -> str:
    rows = (
        [setup, with_spread(results, setup, "rate"), number(ratio(results, setup, CORE_SETUPS[0], "rate"))]
        for setup in CORE_SETUPS
    )
    return table(["Node", "Writes per second", "Relative throughput"], rows)


def idle_steps() -> list[Step]:
    def step(groups: str) -> Step:
        def measure(host: Host) -> dict[str, Sample]:
            host.run("scale", f"--groups={groups}", f"--rest={max(1, round(3 * host.seconds))}", "--json=scale.json")
            [sample] = json.loads((host.scratch / "scale.json").read_text())
            if int(groups) < MEMORY_GROUPS_MIN:
                del sample["resident_bytes_a_replica"]
            return {groups: sample}

        return Step(f"scale --groups {groups}", measure)

    return [step(groups) for groups in IDLE_GROUP_COUNTS]


def idle_table(results: Results) -> str:
    rows = (
        [heading, *(number(results.median(groups, figure), scale) for groups in IDLE_GROUP_COUNTS)]
        for figure, heading, scale in IDLE_FIGURES
    )
    return table(["Groups", *(f"{int(groups):,}" for groups in IDLE_GROUP_COUNTS)], rows)


def overload_steps() -> list[Step]:
    def measure(host: Host) -> dict[str, Sample]:
        seconds = max(1, round(host.seconds))
        output = host.run("pressure", "overload", f"--seconds={5 * seconds}", f"--peak-seconds={seconds}")
        return {"CPU": {heading: _find(pattern, output)[0] for pattern, heading in OVERLOAD_FIGURES}}

    return [Step("pressure overload", measure)]


def overload_table(results: Results) -> str:
    headings = [heading for _, heading in OVERLOAD_FIGURES]
    return table(headings, [[number(results.median("CPU", heading)) for heading in headings]], labels=0)


def retry_steps() -> list[Step]:
    def step(options: str) -> Step:
        def measure(host: Host) -> dict[str, Sample]:
            [seconds] = _find(r"^From (\d+) s after the pause", host.run("pressure", "retries", *options.split()))
            return {options: {"seconds": seconds}}

        return Step(f"pressure retries {options}", measure)

    return [step(options) for options in RETRY_SETUPS]


def retry_table(results: Results) -> str:
    rows = ([label, number(results.median(options, "seconds"))] for options, label in RETRY_SETUPS.items())
    return table(["Options", "Seconds after the pause until every new request succeeds at its first try"], rows)


def _links_step(arguments: str, labels: int) -> Step:
    """Runs scripts/bench/links.sh. Each row of its table is a case, which is named by its first `labels` cells."""

    def measure(host: Host) -> dict[str, Sample]:
        rig: list[str] = [f"--binary={host.binaries / 'links'}", f"--dir={host.scratch}", "--quick"]
        lines = host.run(REPOSITORY / "scripts" / "bench" / "links.sh", *rig, *arguments.split()).splitlines()
        headings, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines if line[:1] == "|")
        return {"; ".join(row[:labels]): dict(zip(headings, row, strict=True)) for row in rows}

    return Step(f"links.sh {arguments}", measure)


def _links_rows(results: Results, columns: Sequence[str]) -> list[list[str]]:
    """Returns the cases that have all of these columns."""
    samples = (rounds["1"] for rounds in results.samples.values())
    return [[sample[column] for column in columns] for sample in samples if set(columns) <= set(sample)]


def network_steps() -> list[Step]:
    return [_links_step("latency", labels=1), _links_step("throughput --groups 16", labels=2)]


def network_table(results: Results) -> str:
    used = {row[0]: row[1] for row in _links_rows(results, ["Round trip", "Link used"])}
    rows = ([*row, used.get(row[0], "-")] for row in _links_rows(results, ["Round trip", "p50", "p99"]))
    return table(["Round trip", "Small writes, p50", "Small writes, p99", "Link used by large writes"], rows)


def bottleneck_steps() -> list[Step]:
    # The lower rates let the load generator reach ten times the peak with small values.
    flags = ["--value-bytes 1048576", "--value-bytes 128 --rate-mbit 30 --disk-mib 2"]
    return [_links_step(f"overload {each}", labels=2) for each in flags]


def bottleneck_table(results: Results) -> str:
    columns = {
        "Bottleneck": "Bottleneck",
        "Load": "Load",
        "Peak/s": "Peak writes per second",
        "Offered": "Offered",
        "Successful (target: 90% of peak)": "Successful (% of peak)",
        "Unknown (target: under 1%)": "Unknown outcomes",
        "p99": "p99",
        "Elections": "Elections",
    }
    return table(list(columns.values()), _links_rows(results, list(columns)), labels=2)
