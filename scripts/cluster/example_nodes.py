"""Runs the processes of any program that has the flags and the protocol of examples/ranges."""

import contextlib
import io
import re
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import cast

TARGET = Path(__file__).resolve().parents[2] / "target"
WAIT_MAX_SECONDS = 120
PAUSE_SECONDS = 0.1
BUFFER_BYTES = 256 << 10
COLOURS = re.compile(r"\x1b\[[0-9;]*m")


class Failure(Exception):
    """The program has behaved wrongly."""


class Connection:
    """A client's connection. It opens again after a failure."""

    def __init__(self, port: int, timeout_seconds: float = WAIT_MAX_SECONDS, host: str = "127.0.0.1") -> None:
        self.host = host
        self.port = port
        self.timeout_seconds = timeout_seconds
        self.stream: io.BufferedRWPair | None = None

    def send(self, request: str) -> str:
        try:
            if not self.stream:
                with socket.create_connection((self.host, self.port), self.timeout_seconds) as link:
                    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    self.stream = cast(io.BufferedRWPair, link.makefile("rwb", BUFFER_BYTES))

            self.stream.write(f"{request}\n".encode())
            self.stream.flush()
            reply = self.stream.readline().decode(errors="replace")
            if not reply.endswith("\n"):
                raise ConnectionError("the connection was closed")
            return reply[:-1]
        except OSError as error:
            self.close()
            return f"unknown {error}"

    def close(self) -> None:
        self.stream = None


class Node:
    """One process, with its directory and its ports."""

    def __init__(self, program: Path, node_id: int, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.program = program
        self.id = node_id
        self.directory = directory
        self.store = directory / "data"
        self.output = directory.with_suffix(".txt")
        self.address = f"127.0.0.1:{reserve_port(cleanup)}"
        self.client_port = reserve_port(cleanup)
        self.process: subprocess.Popen[bytes] | None = None
        self.connection = Connection(self.client_port)
        cleanup.callback(self.kill)

    def start(self, *flags: str) -> None:
        if refusal := self.try_start(*flags):
            raise Failure(f"node {self.id} does not start: {refusal}")

    def try_start(self, *flags: str) -> str | None:
        """Returns the node's error if it refuses to open."""
        command = [str(self.program), "node", "--exit-with-parent", "--id", str(self.id), "--dir", str(self.directory)]
        command += ["--listen", self.address, "--clients", f"127.0.0.1:{self.client_port}", *flags]
        with self.output.open("ab") as output:
            offset = output.tell()
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output)
        self.process = process

        def has_decided() -> bool:
            return process.poll() is not None or "serves clients" in self.log(offset)

        wait_until(has_decided, lambda: f"node {self.id} neither starts nor exits")
        refusal = re.search("^error: .+", self.log(offset), re.M)
        if process.returncode == 1 and refusal:
            self.kill()
            return refusal.group()

        self.check_running()
        return None

    def kill(self) -> None:
        self.connection.close()
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None

    def shut_down(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait(WAIT_MAX_SECONDS)
            self.kill()

    def check_running(self) -> None:
        if self.process and self.process.poll() is not None:
            raise Failure(f"node {self.id} has exited with code {self.process.returncode}")

    def log(self, offset: int = 0) -> str:
        return COLOURS.sub("", self.output.read_bytes()[offset:].decode(errors="replace"))

    def send(self, request: str) -> str:
        return self.connection.send(request)


def reserve_port(cleanup: contextlib.ExitStack, port: int = 0) -> int:
    """The system gives the port to no other socket, but a node can listen on it because of SO_REUSEADDR."""
    guard = cleanup.enter_context(socket.socket())
    guard.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    guard.bind(("127.0.0.1", port))
    return int(guard.getsockname()[1])


def reserve_ports(cleanup: contextlib.ExitStack, count: int) -> range:
    """Reserves consecutive ports."""
    while True:
        first = reserve_port(cleanup)
        ports = range(first, first + count)

        # SO_REUSEADDR would also let the guard share a port that is already reserved.
        with contextlib.suppress(OSError):
            for port in ports[1:]:
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
                reserve_port(cleanup, port)
            return ports


def wait_until(condition: Callable[[], bool], describe: Callable[[], str], seconds: float = WAIT_MAX_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(describe())
        time.sleep(PAUSE_SECONDS)


def is_ok(reply: str) -> bool:
    return reply.startswith("ok")
