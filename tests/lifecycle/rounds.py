"""Repeats the steps of scripts/server/lifecycle.sh in rounds until the time limit."""

import argparse
import json
import random
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from hosts import Host, make_bridge, wait
from writers import Stats, Writers, connect, verify

BALLAST_VALUE_BYTES = 100_000
# Number of writes per client after a step that are still attributed to that step.
WRITES_AFTER_STEP = 400


def ips(hosts: list[Host]) -> list[str]:
    return [host.ip for host in hosts]


def configure_peers(nodes: dict[int, Host]) -> None:
    peers = ",".join(f"{node}={host.address}" for node, host in nodes.items())
    for node, host in nodes.items():
        host.flags = ["--node", str(node), "--peers", peers]


class Scenario:
    def __init__(self, arguments: argparse.Namespace, home: Path) -> None:
        self.program, self.home = arguments.program.resolve(), home
        self.random = random.Random(arguments.seed)
        self.stats_by_step: dict[str, Stats] = {}
        hosts = [Host(number, home) for number in range(1, 9)]
        self.members, self.spare, self.restore_targets = hosts[:3], hosts[3:6], hosts[6:]
        configure_peers(dict(enumerate(self.members, 1)))
        for host in self.members:
            host.start(self.program)
        wait("the first start", lambda: all(host.leads() for host in self.members))
        client = connect(ips(self.members))
        for number in range(arguments.ballast_mb * 1_000_000 // BALLAST_VALUE_BYTES):
            client.set(f"ballast:{number}", self.random.randbytes(BALLAST_VALUE_BYTES))
        self.writers = Writers(ips(self.members))

    def run_command(self, *words: object) -> bytes:
        target = self.random.choice(self.members).address
        return subprocess.check_output([self.program, *map(str, words), "--target", target])

    def nodes(self) -> dict[int, Host]:
        by_address = {host.address: host for host in self.members}
        status = subprocess.run(
            [self.program, "cluster", "status", "--json", "--target", self.members[0].address],
            stdout=subprocess.PIPE,
            check=False,
        )
        return {node["id"]: by_address[node["address"].split("@")[0]] for node in json.loads(status.stdout)["nodes"]}

    def choose(self) -> tuple[int, Host]:
        node, host = self.random.choice(list(self.nodes().items()))
        self.members.remove(host)
        return node, host

    @contextmanager
    def step(self, name: str) -> Generator[None]:
        start = time.monotonic()
        stats = self.writers.stats = self.stats_by_step.setdefault(name, Stats())
        stats.runs += 1
        yield
        took, before = time.monotonic() - start, list(self.writers.acknowledged)
        self.writers.ips = ips(self.members)
        written = self.writers.acknowledged
        wait("writes", lambda: all(written[writer] > count + WRITES_AFTER_STEP for writer, count in enumerate(before)))
        self.writers.stats = Stats()
        print(f"{name}: {took:.1f} s; longest wait so far {stats.longest_wait:.2f} s", flush=True)

    def restart_all(self) -> None:
        for host in self.members:
            host.process.terminate()
            host.wait_for_exit()
            host.start(self.program)
            wait(f"{host.address} is ready", host.is_ready)

    def admit(self, *words: object) -> None:
        host = self.spare.pop(0)
        host.flags = ["--address", host.address, "--join", self.members[0].address]
        host.start(self.program)
        self.run_command("cluster", *words, host.address)
        self.members.append(host)

    def retire(self, *actions: str) -> None:
        node, host = self.choose()
        for action in actions:
            self.run_command("cluster", action, node)
        host.wait_for_exit()
        host.wipe()
        self.spare.append(host)

    def back_up_and_restore(self) -> None:
        backup, acknowledged = self.home / "backup", list(self.writers.acknowledged)
        configure_peers(dict(enumerate(self.restore_targets, 1)))
        with self.step("back up, restore to two nodes"):
            self.run_command("backup", backup)
            for host in self.restore_targets:
                subprocess.check_output([self.program, "restore", backup, "--data-dir", host.directory])
                host.start(self.program)
            wait("the restored cluster", lambda: all(host.is_ready() for host in self.restore_targets))
        verify(ips(self.restore_targets), acknowledged)
        for host in self.restore_targets:
            host.wipe()
        shutil.rmtree(backup)

    def round(self) -> None:
        with self.step("no operation"):
            pass
        with self.step("rolling restart"):
            self.restart_all()
        with self.step("add two nodes"):
            self.admit("add")
            self.admit("add")
        with self.step("replace a dead node"):
            node, host = self.choose()
            host.wipe()
            self.admit("replace", node, "--with")
            self.spare.append(host)
        with self.step("replace a wiped node"):
            node, host = self.choose()
            host.wipe()
            host.start(self.program)
            self.run_command("cluster", "replace", node)
            self.members.append(host)
        with self.step("drain and remove a node"):
            self.retire("drain", "remove")
        with self.step("remove a node"):
            self.retire("remove")
        self.back_up_and_restore()

    def report(self) -> None:
        row = "{:30} {:>4} {:>8} {:>12}  {:>17}  {:>6}  {}".format
        print("\n" + row("step", "runs", "writes", "longest wait", "election timeout", "errors", "without retries"))
        for name, stats in self.stats_by_step.items():
            errors = ", ".join(f"{count} {kind}" for kind, count in stats.errors.most_common()) or "-"
            waited = f"{stats.longest_wait:.2f} s"
            print(row(name, stats.runs, f"{stats.writes:,}", waited, "1 to 2 s", stats.errors_after_retries, errors))


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/server/lifecycle.sh")
    for name in ("--program", "--work"):
        parser.add_argument(name, type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--minutes", type=float, default=60, help="no round starts after this time")
    parser.add_argument("--seed", type=int, default=1, help="chooses the nodes")
    parser.add_argument("--ballast-mb", type=int, default=30, help="size of the initial data")
    arguments = parser.parse_args()
    # PID 1 of a namespace ignores signals for which it has no handler.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    home, start = Path(tempfile.mkdtemp(dir=arguments.work)), time.monotonic()
    print(f"data and logs are in {home}, and are kept if the run fails", flush=True)
    make_bridge()
    scenario = Scenario(arguments, home)
    while not scenario.stats_by_step or time.monotonic() - start < arguments.minutes * 60:
        scenario.round()
    acknowledged = list(scenario.writers.acknowledged)
    verify(ips(scenario.members), acknowledged)
    scenario.report()
    print(f"\nall {sum(acknowledged):,} acknowledged writes of {(time.monotonic() - start) / 60:.0f} minutes exist")
    for host in scenario.members:
        host.wipe()
    shutil.rmtree(home)


if __name__ == "__main__":
    main()
