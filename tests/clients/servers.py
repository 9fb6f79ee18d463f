"""Starts servers on loopback, with free ports and a dedicated directory."""

import argparse
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HOST = "127.0.0.1"
WAIT_MAX_S = 60
NODES = range(3)
CORES_MAX = 4
# One main client port, plus a client port and a peer port per core.
PORTS_PER_NODE = 1 + 2 * CORES_MAX


def argument_parser(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/raftyard", help="the program to run")
    parser.add_argument("--cores", type=int, default=1, choices=range(1, CORES_MAX + 1), help="of each node")
    return parser


def require(program: str | Path, remedy: str) -> None:
    if not shutil.which(program):
        sys.exit(f"{program} is missing: {remedy}")


def free_ports(count: int) -> int:
    """Returns the first of `count` consecutive free ports below the ephemeral range."""
    while True:
        first = random.randrange(10_000, 30_000)
        try:
            for port in range(first, first + count):
                socket.create_server((HOST, port)).close()
        except OSError:
            continue
        return first


def ask(port: int, request: str, password: str = "") -> str:
    """Returns the raw reply to an inline command, or an empty string if the server is unreachable."""
    login = f"AUTH {password}\r\n" if password else ""
    try:
        with socket.create_connection((HOST, port), timeout=5) as connection:
            connection.sendall(f"{login}{request}\r\nQUIT\r\n".encode())
            return connection.makefile("rb").read().decode()
    except OSError:
        return ""


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_MAX_S
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {WAIT_MAX_S} s: {what}")
        time.sleep(0.2)


@contextmanager
def folder() -> Generator[Path]:
    """Yields a directory on disk. After a failure, the directory and its logs are kept."""
    (ROOT / "target").mkdir(exist_ok=True)
    path = Path(tempfile.mkdtemp(prefix="servers-", dir=ROOT / "target"))
    try:
        yield path
    except BaseException:
        print(f"logs are in {path}", file=sys.stderr)
        raise
    shutil.rmtree(path)


class Cluster:
    """Three nodes."""

    def __init__(self, command: Sequence[str], home: Path, core_ports: bool, password: str) -> None:
        first = free_ports(len(NODES) * PORTS_PER_NODE)
        self.ports = [first + node * PORTS_PER_NODE for node in NODES]
        self.command, self.home, self.core_ports, self.password = command, home, core_ports, password
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, node: int) -> None:
        peers = ",".join(f"{id}={HOST}:{port}@{port + 1 + CORES_MAX}" for id, port in enumerate(self.ports, 1))
        flags = [f"--node={node + 1}", f"--peers={peers}", "--admin=off"]
        flags += [f"--core-port={self.ports[node] + 1}"] if self.core_ports else []
        flags += [f"--password={self.password}"] if self.password else []
        with open(self.home / f"log-{node + 1}", "a") as log:
            self.processes[node] = subprocess.Popen([*self.command, *flags], cwd=self.home, stdout=log, stderr=log)

    def stop(self, node: int, how: signal.Signals) -> None:
        self.processes[node].send_signal(how)
        self.processes[node].wait(WAIT_MAX_S)

    def ask(self, node: int, request: str) -> str:
        return ask(self.ports[node], request, self.password)

    def wait_until_served(self) -> None:
        wait_until(
            "all slots have leaders", lambda: all("state:ok" in self.ask(node, "CLUSTER INFO") for node in NODES)
        )

    def wait_until_even(self) -> None:
        even = "groups_led_for_others:0\r\ngroups_without_leader:0\r\n"
        wait_until("each node leads its share", lambda: all(even in self.ask(node, "INFO") for node in NODES))


@contextmanager
def cluster(binary: Path, flags: Sequence[str], core_ports: bool, password: str = "") -> Generator[Cluster]:
    require(binary.resolve(), "run cargo build --release, or name another with --binary")
    with folder() as home:
        nodes = Cluster([str(binary.resolve()), "serve", *flags], home, core_ports, password)
        try:
            for node in NODES:
                nodes.start(node)
            nodes.wait_until_even()
            yield nodes
        finally:
            for node in nodes.processes:
                nodes.stop(node, signal.SIGKILL)


@contextmanager
def redis_server(*more_flags: str) -> Generator[int]:
    """Starts a Redis that fsyncs every write, and yields its port."""
    require("redis-server", "run apt-get install redis-server")
    port = free_ports(1)
    flags = f"--bind {HOST} --port {port} --appendonly yes --appendfsync always --logfile log".split()
    flags += more_flags
    with folder() as home, subprocess.Popen(["redis-server", *flags, "--save", ""], cwd=home) as process:
        try:
            wait_until("Redis serves", lambda: "PONG" in ask(port, "PING"))
            yield port
        finally:
            process.terminate()


@contextmanager
def replicated_redis() -> Generator[int]:
    """Like `redis_server`, with two replicas that also fsync. The primary replies without waiting for them."""
    with redis_server("--repl-diskless-sync-delay", "0") as port:
        flags = ["--replicaof", HOST, str(port)]
        with redis_server(*flags), redis_server(*flags):
            wait_until("both replicas follow", lambda: ask(port, "INFO replication").count("state=online") == 2)
            yield port
