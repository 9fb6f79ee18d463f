#!/usr/bin/env python3
"""Upgrades three processes of the previous release, one at a time, first for a `Cluster` and then for the server.

Clients append unique tokens to a few keys all the time, and the `Cluster` also splits and merges its partitions. One
node of the server is rolled back on the way. A node of the `Cluster` cannot be, because its `LsmStore` is converted.
The server's nodes have different numbers of cores, and must use only one port each for replication in the end.
Fails if an acknowledged write is lost, if a rejected write is applied, if any write is applied twice, or if the cluster
stops making progress.
"""

import argparse
import collections
import contextlib
import json
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Literal, Protocol

from example_nodes import (
    TARGET,
    WAIT_MAX_SECONDS,
    Connection,
    Failure,
    Node,
    is_ok,
    reserve_port,
    reserve_ports,
    wait_until,
)

PREVIOUS_RELEASE = "cecc901b"
NODES = 3
SERVER_CORES = [2, 1, 3]
KEYS = [f"key{number:02}" for number in range(32)]
# The number of writes that each client must complete after each step.
WRITES_PER_STEP = 30
PAUSE_SECONDS = 0.02

type Outcome = Literal["acknowledged", "rejected", "unknown"]


class Product(Protocol):
    """Three nodes of one program. Node 1 has the index 0."""

    can_roll_back: bool

    def start(self, index: int, programs: Path) -> None: ...

    def stop(self, index: int, is_killed: bool) -> None: ...

    def append(self, index: int, key: str, text: str) -> Outcome: ...

    def read(self, index: int, key: str) -> str | None:
        """Returns None if the read fails."""

    def restructure(self, choices: random.Random) -> bool:
        """Changes the layout of the data. Returns False if the attempt fails."""

    def is_upgraded(self) -> bool: ...


class Ranges:
    """A `Cluster`, in the example database."""

    can_roll_back = False

    def __init__(self, home: Path, cleanup: contextlib.ExitStack) -> None:
        self.nodes = [Node(Path(), number, home / str(number), cleanup) for number in range(1, NODES + 1)]
        self.admins = [f"127.0.0.1:{reserve_port(cleanup)}" for _ in self.nodes]

    def start(self, index: int, programs: Path) -> None:
        self.nodes[index].program = programs / "ranges"
        self.nodes[index].start(
            "--initial", ",".join(node.address for node in self.nodes), "--admin", self.admins[index]
        )

    def stop(self, index: int, is_killed: bool) -> None:
        self.nodes[index].check_running()
        if is_killed:
            self.nodes[index].kill()
        else:
            self.nodes[index].shut_down()

    def send(self, index: int, request: str) -> str:
        return Connection(self.nodes[index].client_port).send(request)

    def append(self, index: int, key: str, text: str) -> Outcome:
        reply = self.send(index, f"append {key} {text}")
        return "acknowledged" if is_ok(reply) else "rejected" if reply.startswith("error") else "unknown"

    def read(self, index: int, key: str) -> str | None:
        reply = self.send(index, f"get {key}")
        return reply[3:] if is_ok(reply) else "" if "key does not exist" in reply else None

    def restructure(self, choices: random.Random) -> bool:
        return is_ok(
            self.send(choices.randrange(NODES), f"{choices.choice(['split', 'merge'])} {choices.choice(KEYS)}")
        )

    def is_upgraded(self) -> bool:
        """Returns whether the cluster is healthy, and has the newest format of its nodes."""
        try:
            with urllib.request.urlopen(
                f"http://{self.admins[0]}/command", b"status --json", WAIT_MAX_SECONDS
            ) as reply:
                status = json.load(reply)
        except urllib.error.URLError:
            return False
        return all(node["format"] == status["format"] for node in status["nodes"])


class Server:
    """A cluster of `raftyard serve`."""

    can_roll_back = True

    def __init__(self, home: Path, cleanup: contextlib.ExitStack) -> None:
        self.home = home
        self.ports = [reserve_port(cleanup) for _ in range(NODES)]
        self.core_ports = [reserve_ports(cleanup, cores) for cores in SERVER_CORES]
        addresses = [f"127.0.0.1:{port}@{own[0]}" for port, own in zip(self.ports, self.core_ports, strict=True)]
        self.peers = ",".join(f"{number}={address}" for number, address in enumerate(addresses, 1))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        cleanup.callback(self.kill_all)

    def start(self, index: int, programs: Path) -> None:
        command = [str(programs / "raftyard"), "serve", "--node", str(index + 1), "--peers", self.peers]
        command += ["--data-dir", str(self.home / str(index + 1)), "--admin", "off"]
        command += ["--cores", str(SERVER_CORES[index])]
        with (self.home / f"{index + 1}.txt").open("ab") as output:
            self.processes[index] = subprocess.Popen(command, stdout=output, stderr=output)

    def stop(self, index: int, is_killed: bool) -> None:
        process = self.processes[index]
        if process.poll() is not None:
            raise Failure(f"node {index + 1} has exited with code {process.returncode}")

        if is_killed:
            process.kill()
        else:
            process.terminate()
        process.wait(WAIT_MAX_SECONDS)

    def kill_all(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def send(self, port: int, request: str) -> str | None:
        """Returns the first line of the reply, or "$" and a bulk string. Returns None without a reply."""
        try:
            with socket.create_connection(("127.0.0.1", port), WAIT_MAX_SECONDS) as link, link.makefile("rb") as stream:
                link.sendall(f"{request}\r\n".encode())
                line = stream.readline().decode().rstrip()
                if not line.startswith("$"):
                    return line or None

                length = max(int(line[1:]), 0)
                value = stream.read(length)
                return f"${value.decode()}" if len(value) == length else None
        except OSError:
            return None

    def send_to_leader(self, index: int, request: str) -> str:
        reply = self.send(self.ports[index], request)
        if reply and reply.startswith("-MOVED"):
            reply = self.send(int(reply.rpartition(":")[2]), request)
        return reply or ""

    def append(self, index: int, key: str, text: str) -> Outcome:
        reply = self.send_to_leader(index, f"APPEND {key} {text}")
        return "acknowledged" if reply.startswith(":") else "rejected" if reply.startswith("-MOVED") else "unknown"

    def read(self, index: int, key: str) -> str | None:
        reply = self.send_to_leader(index, f"GET {key}")
        return reply[1:] if reply.startswith("$") else None

    def restructure(self, _choices: random.Random) -> bool:
        return True

    def is_upgraded(self) -> bool:
        """Returns whether every node knows all leaders, leads some groups itself, and has closed its other ports."""
        if any(is_open(port) for ports in self.core_ports for port in ports[1:]):
            return False

        states = [self.send(port, "CLUSTER INFO") or "" for port in self.ports]
        reports = [self.send(port, "INFO") or "groups_led:0\r" for port in self.ports]
        return all("cluster_state:ok" in state for state in states) and not any(
            "groups_led:0\r" in own for own in reports
        )


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Load:
    """One client for each node, and a thread that restructures the data."""

    def __init__(self, product: Product) -> None:
        self.product = product
        self.outcomes: dict[str, Outcome] = {}
        # The acknowledged writes of each client, and then the successful restructurings.
        self.successes = [0] * (NODES + 1)
        self.is_running = True

    @contextlib.contextmanager
    def running(self) -> Generator[None]:
        steps: list[Callable[[int, random.Random], bool]] = [self.write] * NODES
        steps.append(lambda _, choices: self.product.restructure(choices))
        threads = [threading.Thread(target=self.repeat, args=pair, daemon=True) for pair in enumerate(steps)]

        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self.is_running = False
        for thread in threads:
            thread.join()

    def repeat(self, number: int, step: Callable[[int, random.Random], bool]) -> None:
        choices = random.Random(number)
        while self.is_running:
            self.successes[number] += step(number, choices)
            time.sleep(PAUSE_SECONDS)

    def write(self, index: int, choices: random.Random) -> bool:
        token = f"{index}-{choices.getrandbits(64):x}"
        self.outcomes[token] = self.product.append(index, choices.choice(KEYS), f"{token},")
        return self.outcomes[token] == "acknowledged"

    def wait_for_progress(self, step: str) -> None:
        wanted = [count + WRITES_PER_STEP for count in self.successes[:NODES]] + [self.successes[NODES] + 2]
        wait_until(
            lambda: all(count >= least for count, least in zip(self.successes, wanted, strict=True)),
            lambda: f"after the step '{step}', the counts of successes are {self.successes} instead of {wanted}",
        )
        print(f"{step}: {sum(self.successes[:NODES])} writes so far", flush=True)

    def check(self, index: int) -> None:
        stored = collections.Counter(token for key in KEYS for token in self.read(index, key).split(",") if token)

        for token in stored.keys() | self.outcomes.keys():
            outcome = self.outcomes.get(token, "rejected")
            allowed = {"acknowledged": [1], "rejected": [0], "unknown": [0, 1]}[outcome]
            if stored[token] not in allowed:
                raise Failure(f"node {index + 1} returns the {outcome} write {token} {stored[token]} times")

    def read(self, index: int, key: str) -> str:
        values: list[str | None] = []

        def attempt() -> bool:
            values.append(self.product.read(index, key))
            return values[-1] is not None

        wait_until(attempt, lambda: f"node {index + 1} cannot read {key}")
        return values[-1] or ""


def upgrade(product: Product, old: Path, new: Path) -> None:
    load = Load(product)

    def restart(index: int, programs: Path, step: str, is_killed: bool) -> None:
        product.stop(index, is_killed)
        product.start(index, programs)
        load.wait_for_progress(f"{step} node {index + 1}")

    for index in range(NODES):
        product.start(index, old)

    with load.running():
        load.wait_for_progress("start the previous release")
        restart(0, new, "upgrade", is_killed=False)
        restart(1, new, "upgrade", is_killed=True)
        if product.can_roll_back:
            restart(0, old, "roll back", is_killed=True)
        restart(0, new, "upgrade", is_killed=True)
        restart(2, new, "upgrade", is_killed=False)

        wait_until(product.is_upgraded, lambda: "the upgrade does not complete")
        load.wait_for_progress("complete the upgrade")
        restart(1, new, "restart", is_killed=True)

    for index in range(NODES):
        load.check(index)


def build(source: Path, target: Path, package: str) -> Path:
    command = ["cargo", "build", "--locked", "--target-dir", str(target), "--bin", "raftyard", "--bin", "ranges"]
    subprocess.run([*command, "-p", package, "-p", "raftyard-ranges-example"], cwd=source, check=True)
    return target / "debug"


def build_previous_release(work: Path) -> Path:
    archive = ["git", "archive", f"--prefix={PREVIOUS_RELEASE}/", PREVIOUS_RELEASE]
    subprocess.run(["tar", "-x"], input=subprocess.check_output(archive, cwd=TARGET.parent), cwd=work, check=True)
    return build(work / PREVIOUS_RELEASE, work / "target", "raftyard")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    programs = "a directory with the programs raftyard and ranges"
    parser.add_argument("--old", type=Path, help=f"{programs} of 0.1.5 (default: build them from the history)")
    parser.add_argument("--new", type=Path, help=f"{programs} of this tree (default: build them)")
    arguments = parser.parse_args()

    work = TARGET / "upgrade"
    work.mkdir(parents=True, exist_ok=True)
    old = arguments.old or build_previous_release(work)
    new = arguments.new or build(TARGET.parent, TARGET, "raftyard-cli")

    for product in (Ranges, Server):
        home = Path(tempfile.mkdtemp(dir=work))
        print(f"== {product.__name__}", flush=True)
        try:
            with contextlib.ExitStack() as cleanup:
                upgrade(product(home, cleanup), old, new)
        except Failure as failure:
            sys.exit(f"error: {failure}; the directories and logs are in {home}")
        shutil.rmtree(home)

    print("== no write was lost or applied twice")


if __name__ == "__main__":
    main()
