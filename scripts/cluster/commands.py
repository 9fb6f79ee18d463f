#!/usr/bin/env python3
"""Times the commands of `raftyard partitions` on one node with default settings, and prints a table.

Each column is one cluster. Its backup is restored into a new node, which must then return all values. Use optimised
builds.
"""

import argparse
import concurrent.futures
import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

from example_nodes import TARGET, Connection, Failure, Node, is_ok, reserve_port, wait_until

VALUE_BYTES = 16 << 10
CLIENTS = 16
COMMAND_MAX_SECONDS = 1800


class Operator:
    """A cluster of one node, and the command line for that node."""

    def __init__(self, programs: Path, directory: Path, cleanup: contextlib.ExitStack) -> None:
        token = directory.with_suffix(".token")
        token.write_text(os.urandom(16).hex())
        admin = f"127.0.0.1:{reserve_port(cleanup)}"
        self.command = [str(programs / "raftyard"), "partitions", "--token-file", str(token), admin]
        self.url = f"http://{admin}/command"
        self.authorization = {"Authorization": f"Bearer {token.read_text()}"}

        self.node = Node(programs / "ranges", 1, directory, cleanup)
        flags = ["--admin", admin, "--token-file", str(token), "--library-defaults"]
        self.node.start("--initial", self.node.address, *flags)
        self.wait_until_settled()

    def wait_until_settled(self) -> None:
        wait_until(lambda: self.node.send("status").startswith("ok settled"), lambda: "the cluster does not settle")

    def run(self, *words: str) -> None:
        result = subprocess.run(
            [*self.command, *words], capture_output=True, text=True, timeout=COMMAND_MAX_SECONDS, check=False
        )
        if result.returncode != 0:
            raise Failure(f"{words[0]} has failed: {result.stdout[-500:]}{result.stderr[-500:]}")

    def split(self, bounds: list[str]) -> None:
        """Splits at ascending keys. Each client first gets its own partition, so that their splits cannot conflict."""

        def split_at(keys: list[str]) -> None:
            for bound in keys:
                request = urllib.request.Request(self.url, f"split {bound}".encode(), self.authorization)
                urllib.request.urlopen(request, timeout=COMMAND_MAX_SECONDS).close()

        split_at([part[0] for part in divide(bounds)])
        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(split_at, [part[1:] for part in divide(bounds)]))

    def send_all(self, requests: list[str]) -> list[str]:
        """Returns the replies in the order of the requests."""

        def send_part(part: list[str]) -> list[str]:
            connection = Connection(self.node.client_port)
            return [connection.send(request) for request in part]

        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
            replies = [reply for part in pool.map(send_part, divide(requests)) for reply in part]

        if failure := next((reply for reply in replies if not is_ok(reply)), None):
            raise Failure(f"a request has failed: {failure}")
        return replies


def divide(items: list[str]) -> list[list[str]]:
    """Returns at most one consecutive part per client."""
    length = len(items) // CLIENTS + 1
    return [items[start : start + length] for start in range(0, len(items), length)]


def key(number: int, count: int) -> str:
    """Spreads this many keys evenly."""
    return f"{number * 10**9 // count:09}"


def copy_durably(source: Path, target: Path) -> None:
    shutil.copyfile(source, target)
    with target.open("rb") as copy:
        os.fsync(copy.fileno())


def measure(programs: Path, home: Path, partitions: int, mib: int, cleanup: contextlib.ExitStack) -> dict[str, float]:
    times: dict[str, float] = {}

    def record(name: str, work: Callable[[], None]) -> None:
        print(f"{partitions} partitions: {name}", file=sys.stderr, flush=True)
        started = time.monotonic()
        work()
        times[name] = time.monotonic() - started

    source = Operator(programs, home / "source", cleanup)
    source.run("balancing", "pause")

    print(f"{partitions} partitions: preparing", file=sys.stderr, flush=True)
    source.split([key(number, partitions) for number in range(1, partitions)])

    count = (mib << 20) // VALUE_BYTES
    pairs = {key(number, count): os.urandom(VALUE_BYTES // 2).hex() for number in range(count)}
    source.send_all([f"put {name} {value}" for name, value in pairs.items()])
    source.wait_until_settled()

    backup = home / "backup"
    record("`status`", lambda: source.run("status"))
    record("`list`", lambda: source.run("list"))
    record("`split`", lambda: source.run("split", "5x"))
    record("`backup`", lambda: source.run("backup", str(backup)))
    record("`check`", lambda: source.run("check", str(backup)))
    record("A durable copy of the file", lambda: copy_durably(backup, home / "copy"))
    source.node.kill()

    target = Operator(programs, home / "target", cleanup)
    record("`restore`", lambda: target.run("restore", str(backup)))
    if target.send_all([f"get {name}" for name in pairs]) != [f"ok {value}" for value in pairs.values()]:
        raise Failure("the restored cluster has other values")
    return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="a directory with the programs raftyard and ranges")
    parser.add_argument("--partitions", type=int, nargs="+", default=[48, 10_000], help="default: 48 10000")
    parser.add_argument("--mib", type=int, default=64, help="the size of the values (default: 64)")
    arguments = parser.parse_args()

    columns = []
    for partitions in arguments.partitions:
        TARGET.mkdir(exist_ok=True)
        home = Path(tempfile.mkdtemp(dir=TARGET))
        try:
            with contextlib.ExitStack() as cleanup:
                columns.append(measure(arguments.programs, home, partitions, arguments.mib, cleanup))
        except Failure as failure:
            sys.exit(f"error: {failure}; the directories and logs are in {home}")
        shutil.rmtree(home)

    print("| Time (s) | " + " | ".join(f"{count:,} partitions" for count in arguments.partitions) + " |")
    print("|---|" + "--:|" * len(columns))
    for name in columns[0]:
        print(f"| {name} | " + " | ".join(f"{times[name]:.2f}" for times in columns) + " |")


if __name__ == "__main__":
    main()
