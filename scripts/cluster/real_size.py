#!/usr/bin/env python3
"""Operates a cluster of five processes with default settings and a real amount of data, and prints a table.

PROGRAM is an optimised build of one of the example databases: ranges, rocks-ranges or pebbledb. The script fills four
nodes, and measures their peak load. At a share of that load, it adds a fifth node, kills and replaces a node, and
restarts all nodes in turn. It then measures the peak of the five nodes, and takes a backup likewise. It restores the
backup into five new nodes, removes one of them to measure how quickly an idle cluster copies replicas, and reads all
data.

Before it measures a peak, the script evicts the nodes' files from the page cache. The copies and the backup then read
from the disk, as on a node that has more data than memory. Otherwise, a host that reclaims idle pages would free the
cache of one step in the middle of the next step, and stall all processes.

The typical p99 is the median over a step's periods of 15 seconds. If the p99 is much higher, then a few stalls have
caused it, and not a lasting slowdown. The targets apply to the p99 of the whole step.

Compare the added memory with that of a run with `--mib 500`, to see whether it depends on the size of the data.

The run needs free space of six times the data, and the disk must stay less than 85% full. The exit code is 1 if a
result is wrong, a node crashes or a step does not finish, and 3 if only a target is missed.
"""

import argparse
import concurrent.futures
import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from checked_load import Load, Tally, Values
from example_nodes import TARGET, Connection, Failure, Node, is_ok, wait_until

NODES = 5
REPLICAS = 3
STEP_MAX_SECONDS = 3600
PROGRESS_SECONDS = 10
STATUS_SECONDS = 0.4
# A shorter period ends before the stores compact, and so overestimates the peak.
PEAK_SECONDS = 30
BASELINE_SECONDS = 15
# A cluster that has stayed settled for longer than its policy interval has no further plans.
QUIET_SECONDS = 6
# A removal waits this long for a replacement before it copies.
REMOVAL_DELAY_SECONDS = 4

COPY = re.compile(r"(?:installed|discarded) a snapshot.* bytes=(\d+)")
VERDICT = re.compile(r"node (\d+) does not work, because it is (\w+)")
MISSED_TARGET = 3


@dataclass
class Step:
    name: str
    seconds: float
    tally: Tally
    copied_mib: float
    memory_mib: float
    wrong_verdicts: list[str]

    HEADER = (
        "| Step | Time (s) | Writes/s | p99 (ms) | Typical p99 (ms) | Longest (ms) | Errors | Copied (MiB) "
        "| Added memory (MiB) |\n"
        "|---|--:|--:|--:|--:|--:|--:|--:|--:|"
    )

    def rate(self) -> float:
        return len(self.tally.write_seconds) / self.seconds

    def p99_ms(self) -> float:
        return self.tally.percentile_ms(0.99)

    def typical_p99_ms(self) -> float:
        return self.tally.median_percentile_ms(0.99, max(1, int(self.seconds // BASELINE_SECONDS)))

    def row(self) -> str:
        latencies = [self.p99_ms(), self.typical_p99_ms(), self.tally.percentile_ms(1)]
        writes = [self.rate(), *latencies, len(self.tally.errors)]

        cells = [self.name, f"{self.seconds:.0f}"]
        cells += [f"{figure:,.0f}" if any(writes) else "-" for figure in writes]
        cells += [f"{self.copied_mib:,.0f}", f"{self.memory_mib:,.0f}"]
        return f"| {' | '.join(cells)} |"


class Meter:
    """Measures the memory and reads the log of one node during one step."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.log_offset = node.output.stat().st_size
        self.initial_mib = self.read_mib("VmRSS")
        self.added_mib = 0.0

        # This resets the peak of the resident memory.
        self.process_file("clear_refs").write_text("5")

    def sample(self) -> None:
        # The node may be restarting.
        with contextlib.suppress(OSError):
            self.added_mib = max(self.added_mib, self.read_mib("VmHWM") - self.initial_mib)

    def read_mib(self, name: str) -> float:
        found = re.search(rf"{name}:\s*(\d+)", self.process_file("status").read_text())
        return int(found[1]) / 1024 if found else 0

    def process_file(self, name: str) -> Path:
        if process := self.node.process:
            return Path(f"/proc/{process.pid}/{name}")
        raise ProcessLookupError


class Run:
    def __init__(self, args: argparse.Namespace, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.program = args.program
        self.directory = directory
        self.cleanup = cleanup
        self.values = Values(args.mib, args.seed)
        self.load = Load(self.values.count, args.seed)
        self.load_share: float = args.load

        self.nodes: list[Node] = []
        self.flags: dict[Node, list[str]] = {}
        self.status = ""
        self.steps: dict[str, Step] = {}
        self.backup_mib = 0.0

        # These describe the current step. A node may be called silent once for each time that it was absent.
        self.meters: list[Meter] = []
        self.absences: list[int] = []

    def run(self) -> None:
        self.create("old", NODES - 1)
        self.measure("Fill", self.fill)

        self.start_partial_load("four nodes")
        self.measure("Add a node", self.add_node)
        self.measure("Kill and replace a node", self.replace_node)
        self.measure("Restart all nodes", self.restart_nodes)
        self.load.stop()

        # Requests that the earlier steps have held back must not count in the backup's baseline.
        self.start_partial_load("five nodes")
        versions = self.load.versions()
        self.measure("Back up", lambda: self.call("backup"))
        self.load.stop()

        self.move_to_new_cluster()
        self.measure("Restore", lambda: self.call("restore"))
        self.measure("Settle", lambda: self.settle(QUIET_SECONDS))
        self.measure("Remove a node, idle", self.remove_node)
        self.measure("Check all data", lambda: self.load.check_copy(self.values.check(self.load.ports), versions))

    def start_partial_load(self, nodes: str) -> None:
        """Measures the peak load, starts a share of it, and measures the baseline for the next step."""
        for node in self.nodes:
            evict_from_cache(node.directory)

        self.load.start(None)
        peak = self.measure(f"Peak load, {nodes}", lambda: time.sleep(PEAK_SECONDS))
        self.load.stop()

        self.load.start(peak.rate() * self.load_share)
        self.measure(f"Steady load, {nodes}", lambda: time.sleep(BASELINE_SECONDS))

    def measure(self, name: str, action: Callable[[], object]) -> Step:
        self.meters = [Meter(node) for node in self.nodes]
        self.absences = []
        self.load.tally = Tally()

        started = time.monotonic()
        self.supervise(name, action)
        seconds = time.monotonic() - started

        tally = self.load.tally
        self.load.tally = Tally()
        logs = [meter.node.log(meter.log_offset) for meter in self.meters]
        copied_mib = sum(int(size) for log in logs for size in COPY.findall(log)) / 2**20
        memory_mib = max(meter.added_mib for meter in self.meters)
        verdicts = [verdict for log in logs for verdict in self.wrong_verdicts(log)]

        step = self.steps[name] = Step(name, seconds, tally, copied_mib, memory_mib, verdicts)
        print(step.row(), *verdicts, *sorted(set(tally.errors))[:3], sep="\n", file=sys.stderr)
        return step

    def supervise(self, name: str, action: Callable[[], object]) -> None:
        """Runs an action on another thread, and meanwhile samples the memory and shows the progress."""
        pool = concurrent.futures.ThreadPoolExecutor(1)
        result = pool.submit(action)
        pool.shutdown(wait=False)

        seconds = 0
        is_done = False
        while not is_done:
            is_done = bool(concurrent.futures.wait([result], 1).done)
            for meter in self.meters:
                meter.sample()
            if self.load.failure:
                raise Failure(self.load.failure)

            seconds += 1
            if seconds % PROGRESS_SECONDS == 0:
                filled = self.values.written / self.values.count
                print(f"{name}, {seconds} s: {self.status if filled == 1 else f'{filled:.0%}'}", file=sys.stderr)

        result.result()
        self.check_running()

    def wrong_verdicts(self, log: str) -> list[str]:
        verdicts: list[tuple[str, str]] = VERDICT.findall(log)
        for node in self.absences:
            with contextlib.suppress(ValueError):
                verdicts.remove((str(node), "silent"))

        return [f"node {node} was called {condition}" for node, condition in verdicts]

    def create(self, cluster: str, count: int) -> None:
        self.nodes = [self.new_node(cluster, number + 1) for number in range(count)]
        for node in self.nodes:
            self.start(node, "--initial")

        self.settle()
        self.route_clients()

    def fill(self) -> None:
        self.values.fill(self.load.ports)
        self.settle(QUIET_SECONDS)

    def add_node(self) -> None:
        self.join(NODES)
        self.settle(QUIET_SECONDS)
        self.route_clients()

    def replace_node(self) -> None:
        """The first node also has a replica of the catalog. The operator does not wait for `down_after`."""
        dead = self.nodes.pop(0)
        self.absences.append(dead.id)
        self.route_clients()
        dead.kill()
        self.load.disruptions += 1
        shutil.rmtree(dead.directory)

        self.join(NODES + 1)
        self.call(f"remove {dead.id}")
        self.settle(QUIET_SECONDS)
        self.route_clients()

    def restart_nodes(self) -> None:
        for node in self.nodes:
            self.absences.append(node.id)
            self.route_clients(without=node)
            time.sleep(STATUS_SECONDS)

            node.shut_down()
            self.load.disruptions += 1
            node.start(*self.flags[node])
            self.settle(1)

        self.route_clients()
        self.settle(QUIET_SECONDS)

    def move_to_new_cluster(self) -> None:
        backup = (self.nodes[0].directory / "backup").rename(self.directory / "backup")
        self.backup_mib = backup.stat().st_size / 2**20

        for node in self.nodes:
            node.kill()
            shutil.rmtree(node.directory)

        self.create("new", NODES)
        backup.rename(self.nodes[0].directory / "backup")

    def remove_node(self) -> None:
        leaving = self.nodes.pop()
        self.call(f"remove {leaving.id}")
        self.settle()

        self.route_clients()
        leaving.kill()

    def new_node(self, cluster: str, node_id: int) -> Node:
        return Node(self.program, node_id, self.directory / f"{cluster}-{node_id}", self.cleanup)

    def start(self, node: Node, flag: str) -> None:
        self.flags[node] = ["--library-defaults", flag, ",".join(other.address for other in self.nodes)]
        node.start(*self.flags[node])

    def join(self, node_id: int) -> None:
        node = self.new_node("old", node_id)
        self.start(node, "--join")
        self.meters.append(Meter(node))
        self.absences.append(node.id)

        self.nodes.append(node)
        self.call(f"add {node.id} {node.address}")

    def route_clients(self, without: Node | None = None) -> None:
        self.load.ports = [node.client_port for node in self.nodes if node is not without]

    def call(self, request: str) -> None:
        self.status = "running"
        reply = Connection(self.nodes[0].client_port, STEP_MAX_SECONDS).send(request)
        if not is_ok(reply):
            raise Failure(f"`{request}` returns: {reply}")

    def settle(self, quiet_seconds: float = 0) -> None:
        """Waits until the cluster has had exactly the running nodes, and nothing to do, for the given time."""
        expected = r"ok settled \d+" + "".join(rf" {node.id}:\d+" for node in self.nodes)
        unsettled_at = time.monotonic()

        def has_settled() -> bool:
            nonlocal unsettled_at
            time.sleep(STATUS_SECONDS)
            self.check_running()

            self.status = self.nodes[0].send("status")
            if re.fullmatch(expected, self.status):
                return time.monotonic() >= unsettled_at + quiet_seconds

            unsettled_at = time.monotonic()
            return False

        wait_until(has_settled, lambda: f"the cluster does not settle: {self.status}", STEP_MAX_SECONDS)

    def check_running(self) -> None:
        for node in self.nodes:
            node.check_running()
            if not node.process:
                raise Failure("the run has ended")


def evict_from_cache(directory: Path) -> None:
    for parent, _, names in directory.walk():
        for name in names:
            # A compaction may have deleted the file.
            with contextlib.suppress(FileNotFoundError), (parent / name).open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def targets(steps: dict[str, Step], data_mib: float) -> list[tuple[str, float, str, float]]:
    """Returns the name, the result, the relation and the bound of each target."""
    rows: list[tuple[str, float, str, float]] = []
    for name, before in [
        ("Add a node", steps["Steady load, four nodes"]),
        ("Back up", steps["Steady load, five nodes"]),
    ]:
        rows.append((f"{name}: errors", len(steps[name].tally.errors), "≤", 0))
        rows.append((f"{name}: rate / rate before", steps[name].rate() / before.rate(), "≥", 0.8))
        rows.append((f"{name}: p99 / p99 before", steps[name].p99_ms() / before.p99_ms(), "≤", 3))

    # Each of the two new nodes needs its share of the replicas, and nothing else needs to be copied.
    names = ["Add a node", "Kill and replace a node", "Restart all nodes", "Back up", "Restore", "Settle"]
    minimum_mib = 2 * data_mib * REPLICAS / NODES
    rows.append(("Data copied / minimum", sum(steps[name].copied_mib for name in names) / minimum_mib, "≤", 1.2))

    removal = steps["Remove a node, idle"]
    memory_mib = max(removal.memory_mib, *(steps[name].memory_mib for name in names))
    rows.append(("Added memory of a node (MiB)", memory_mib, "≤", 256))

    if removal.copied_mib:
        # Both rates count the bytes that stores receive.
        copy_rate = removal.copied_mib / max(removal.seconds - REMOVAL_DELAY_SECONDS, STATUS_SECONDS)
        ratio = data_mib * REPLICAS / steps["Restore"].seconds / copy_rate
        rows.append(("Rate of the restore / rate of copying", ratio, "≥", 0.5))

    rows.append(("Healthy nodes reported as failed", sum(len(step.wrong_verdicts) for step in steps.values()), "≤", 0))
    return rows


def report(run: Run) -> bool:
    """Returns whether all targets are met."""
    print(Step.HEADER, *(step.row() for step in run.steps.values()), sep="\n")
    print("\n| Figure | Target | Result |\n|---|--:|--:|")

    has_met_all = True
    for name, result, relation, bound in targets(run.steps, run.backup_mib):
        is_met = result <= bound if relation == "≤" else result >= bound
        has_met_all &= is_met
        print(f"| {name} | {relation} {bound} | {result:.3g}{'' if is_met else ' (missed)'} |")

    return has_met_all


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", metavar="PROGRAM", type=lambda path: Path(path).resolve())
    parser.add_argument("--mib", type=int, default=5120, help="the size of the data (default: 5120)")
    parser.add_argument("--load", type=float, default=0.5, help="the share of the peak load (default: 0.5)")
    parser.add_argument("--seed", type=int, default=1, help="fixes the data and the clients' choices (default: 1)")
    parser.add_argument("--dir", type=Path, default=TARGET, help="a directory on a disk (default: target)")

    args = parser.parse_args()
    if not shutil.which(args.program):
        parser.error(f"{args.program} is not an executable file")
    if not 0 < args.load <= 1:
        parser.error("--load must be greater than 0 and at most 1")
    if args.mib < 1:
        parser.error("--mib must be at least 1")

    args.dir.mkdir(parents=True, exist_ok=True)
    if shutil.disk_usage(args.dir).free < 6 * args.mib << 20:
        parser.error(f"{args.dir} has less than {6 * args.mib} MiB of free space; change --dir or --mib")

    directory = Path(tempfile.mkdtemp(prefix="real-size-", dir=args.dir))
    print(f"The nodes' logs stay in {directory}, and so does their data if the run fails.", file=sys.stderr)

    with contextlib.ExitStack() as cleanup:
        run = Run(args, directory, cleanup)
        cleanup.callback(run.load.stop)
        try:
            run.run()
        except (Failure, subprocess.TimeoutExpired) as failure:
            print(f"FAILED: {failure}", file=sys.stderr)
            return 1

    for path in filter(Path.is_dir, directory.iterdir()):
        shutil.rmtree(path)
    return 0 if report(run) else MISSED_TARGET


if __name__ == "__main__":
    sys.exit(main())
