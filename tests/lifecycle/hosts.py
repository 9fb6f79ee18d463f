"""Nodes of `raftyard serve`, each in a network namespace on one bridge."""

import os
import shutil
import subprocess
import time
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import redis

PORT = 6379
ADMIN_PORT = 26379
WAIT_SECONDS_MAX = 120


def run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def wait(description: str, condition: Callable[[], bool]) -> None:
    end = time.monotonic() + WAIT_SECONDS_MAX
    while time.monotonic() < end:
        with suppress(OSError, redis.RedisError):
            if condition():
                return
        time.sleep(0.1)
    raise SystemExit(f"timed out while waiting for: {description}")


def make_bridge() -> None:
    run("ip link add name yard up type bridge")
    run("ip address add 10.77.0.254/24 dev yard")


class Host:
    """A host with an address and a disk. It runs one node at a time."""

    def __init__(self, number: int, home: Path) -> None:
        self.ip = f"10.77.0.{number}"
        self.address = f"{self.ip}:{PORT}"
        self.directory = home / f"disk-{number}"
        self.log = home / f"log-{number}"
        self.flags: list[str] = []
        holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"]).pid
        wait("a namespace", lambda: not os.path.samefile(f"/proc/{holder}/ns/net", "/proc/self/ns/net"))
        self.enter = f"nsenter --net --target {holder}"
        run(f"ip link add name to{number} up master yard type veth peer name eth0 netns {holder}")
        for command in ("link set lo up", "link set eth0 up", f"address add {self.ip}/24 dev eth0"):
            run(f"{self.enter} ip {command}")

    def start(self, program: Path) -> None:
        command = [*self.enter.split(), str(program), "serve", "--data-dir", str(self.directory), *self.flags]
        environment = {**os.environ, "RAFTYARD_ADMIN": f"{self.ip}:{ADMIN_PORT}", "RAFTYARD_ALLOW_UNAUTHENTICATED": "1"}
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)

    def wait_for_exit(self) -> None:
        if code := self.process.wait(WAIT_SECONDS_MAX):
            raise SystemExit(f"{self.address} exited with {code}: see {self.log}")

    def wipe(self) -> None:
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.directory)

    def is_ready(self) -> bool:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{self.ip}:{ADMIN_PORT}/readyz", timeout=5):
            return True

    def leads(self) -> bool:
        """The first release has no readiness probe, but a node leads groups only after it has caught up."""
        with redis.Redis(self.ip, PORT, protocol=2, socket_timeout=5) as client:
            info = client.info()
        return bool(info["groups_led"] and not info["groups_without_leader"])
