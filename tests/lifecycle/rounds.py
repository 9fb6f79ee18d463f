"""Repeats the steps of scripts/life.sh in rounds until the time limit."""

import argparse
import json
import random
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from machines import Machine, make_bridge, wait
from writers import Tally, Writers, connect, verify

BALLAST_VALUE_BYTES = 100_000
# Number of writes per client after a step that are still attributed to that step.
WRITES_AFTER_STEP = 400


def hosts(machines: list[Machine]) -> list[str]:
    return [machine.host for machine in machines]


def list_each_other(nodes: dict[int, Machine]) -> None:
    peers = ",".join(f"{node}={machine.address}" for node, machine in nodes.items())
    for node, machine in nodes.items():
        machine.flags = ["--node", str(node), "--peers", peers]


class Life:
    def __init__(self, arguments: argparse.Namespace, home: Path) -> None:
        self.new, self.old, self.home = arguments.new.resolve(), arguments.old.resolve(), home
        self.random = random.Random(arguments.seed)
        self.tallies: dict[str, Tally] = {}
        machines = [Machine(number, home) for number in range(1, 9)]
        self.members, self.spare, self.elsewhere = machines[:3], machines[3:6], machines[6:]
        list_each_other(dict(enumerate(self.members, 1)))
        for machine in self.members:
            machine.start(self.old)
        wait("the first start", lambda: all(machine.leads() for machine in self.members))
        client = connect(hosts(self.members))
        for number in range(arguments.ballast_mb * 1_000_000 // BALLAST_VALUE_BYTES):
            client.set(f"ballast:{number}", self.random.randbytes(BALLAST_VALUE_BYTES))
        self.writers = Writers(hosts(self.members))

    def operate(self, *words: object) -> bytes:
        target = self.random.choice(self.members).address
        return subprocess.check_output([self.new, *map(str, words), "--target", target])

    def nodes(self) -> dict[int, Machine]:
        by_address = {machine.address: machine for machine in self.members}
        status = subprocess.run(
            [self.new, "cluster", "status", "--json", "--target", self.members[0].address],
            stdout=subprocess.PIPE,
            check=False,
        )
        return {node["id"]: by_address[node["address"].split("@")[0]] for node in json.loads(status.stdout)["nodes"]}

    def choose(self) -> tuple[int, Machine]:
        node, machine = self.random.choice(list(self.nodes().items()))
        self.members.remove(machine)
        return node, machine

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        began = time.monotonic()
        tally = self.writers.tally = self.tallies.setdefault(name, Tally())
        tally.runs += 1
        yield
        took, before = time.monotonic() - began, list(self.writers.acknowledged)
        self.writers.hosts = hosts(self.members)
        written = self.writers.acknowledged
        wait("writes", lambda: all(written[writer] > count + WRITES_AFTER_STEP for writer, count in enumerate(before)))
        self.writers.tally = Tally()
        print(f"{name}: {took:.1f} s; longest wait so far {tally.longest_wait:.2f} s", flush=True)

    def restart_all(self, program: Path) -> None:
        for machine in self.members:
            machine.process.terminate()
            machine.wait_for_end()
            machine.start(program)
            wait(f"{machine.address} is ready", machine.is_ready if program == self.new else machine.leads)

    def take_in(self, *words: object) -> None:
        machine = self.spare.pop(0)
        machine.flags = ["--address", machine.address, "--join", self.members[0].address]
        machine.start(self.new)
        self.operate("cluster", *words, machine.address)
        self.members.append(machine)

    def let_go(self, *actions: str) -> None:
        node, machine = self.choose()
        for action in actions:
            self.operate("cluster", action, node)
        machine.wait_for_end()
        machine.wipe()
        self.spare.append(machine)

    def back_up_and_restore(self) -> None:
        backup, acknowledged = self.home / "backup", list(self.writers.acknowledged)
        list_each_other(dict(enumerate(self.elsewhere, 1)))
        with self.step("back up, restore to two nodes"):
            self.operate("backup", backup)
            for machine in self.elsewhere:
                subprocess.check_output([self.new, "restore", backup, "--data-dir", machine.directory])
                machine.start(self.new)
            wait("the restored cluster", lambda: all(machine.is_ready() for machine in self.elsewhere))
        verify(hosts(self.elsewhere), acknowledged)
        for machine in self.elsewhere:
            machine.wipe()
        shutil.rmtree(backup)

    def round(self) -> None:
        with self.step("nothing"):
            pass
        with self.step("upgrade all in turn"):
            self.restart_all(self.new)
        with self.step("restart all in turn"):
            self.restart_all(self.new)
        with self.step("add two nodes"):
            self.take_in("add")
            self.take_in("add")
        with self.step("kill one for good, replace it"):
            node, machine = self.choose()
            machine.wipe()
            self.take_in("replace", node, "--with")
            self.spare.append(machine)
        with self.step("empty a disk, replace it"):
            node, machine = self.choose()
            machine.wipe()
            machine.start(self.new)
            self.operate("cluster", "replace", node)
            self.members.append(machine)
        with self.step("drain and remove one"):
            self.let_go("drain", "remove")
        with self.step("remove one"):
            self.let_go("remove")
        self.back_up_and_restore()
        with self.step("take all back in turn"):
            list_each_other(self.nodes())
            self.restart_all(self.old)

    def report(self) -> None:
        row = "{:30} {:>4} {:>8} {:>12}  {:>17}  {:>6}  {}".format
        print("\n" + row("step", "runs", "writes", "longest wait", "election time-out", "errors", "without retries"))
        for name, tally in self.tallies.items():
            errors = ", ".join(f"{count} {kind}" for kind, count in tally.errors.most_common()) or "-"
            waited = f"{tally.longest_wait:.2f} s"
            print(row(name, tally.runs, f"{tally.writes:,}", waited, "1 to 2 s", tally.errors_after_retries, errors))


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/life.sh")
    for name in ("--new", "--old", "--work"):
        parser.add_argument(name, type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--minutes", type=float, default=60, help="no round begins after this long")
    parser.add_argument("--seed", type=int, default=1, help="chooses the nodes")
    parser.add_argument("--ballast-mb", type=int, default=30, help="data that is there from the beginning")
    arguments = parser.parse_args()
    # PID 1 of a namespace ignores signals for which it has no handler.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    home, began = Path(tempfile.mkdtemp(dir=arguments.work)), time.monotonic()
    print(f"data and logs are in {home}, and stay if this fails", flush=True)
    make_bridge()
    life = Life(arguments, home)
    while not life.tallies or time.monotonic() - began < arguments.minutes * 60:
        life.round()
    acknowledged = list(life.writers.acknowledged)
    verify(hosts(life.members), acknowledged)
    life.report()
    print(f"\nall {sum(acknowledged):,} acknowledged writes of {(time.monotonic() - began) / 60:.0f} minutes are there")
    for machine in life.members:
        machine.wipe()
    shutil.rmtree(home)


if __name__ == "__main__":
    main()
