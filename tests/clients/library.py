"""Runs a client library in a separate process.

A driver in drivers/ receives the password and the nodes' ports as arguments. For each line `operation key value`, it
calls its library as an application would, and prints `ok result` or `error message`. Drivers check nothing.
"""

import os
import select
import signal
import subprocess
from pathlib import Path

from servers import ROOT, WAIT_MAX_S, Cluster

INSTALLED = ROOT / "target/clients"
DRIVERS = {
    "redis-py-5": [f"{INSTALLED}/python/redis-py-5/bin/python", "redis_py.py", "2"],
    "redis-py-8": [f"{INSTALLED}/python/redis-py-8/bin/python", "redis_py.py", "3"],
    "valkey-glide": [f"{INSTALLED}/python/valkey-glide/bin/python", "valkey_glide.py"],
    "ioredis": ["node", "node.js", "ioredis"],
    "node-redis": ["node", "node.js", "nodeRedis"],
    "php-redis": ["php", "php_redis.php"],
    "ruby-redis": ["ruby", "ruby_redis.rb"],
    "redis-cli": ["bash", "redis_cli.sh"],
}


class Refused(Exception):
    """The library reported an error. The operation may or may not have been applied."""


class Library:
    def __init__(self, name: str, cluster: Cluster) -> None:
        self.name, self.cluster = name, cluster
        self.process = self.start()

    def start(self) -> subprocess.Popen[str]:
        name, cluster = self.name, self.cluster
        paths = {"NODE_PATH": str(INSTALLED / "node_modules"), "PYTHONPYCACHEPREFIX": str(INSTALLED / "cache")}
        with open(cluster.home / f"log-{name}", "a") as log:
            return subprocess.Popen(
                [*DRIVERS[name], cluster.password, *map(str, cluster.ports)],
                cwd=Path(__file__).parent / "drivers",
                env=os.environ | paths,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )

    def call(self, operation: str, key: str, value: str = "-") -> str:
        assert self.process.stdout
        print(operation, key, value, file=self.process.stdin, flush=True)
        if not select.select([self.process.stdout], [], [], WAIT_MAX_S)[0]:
            raise TimeoutError(f"{self.name}: no answer to {operation}")
        line: str = self.process.stdout.readline()
        status, _, result = line.strip().partition(" ")
        if status == "error":
            raise Refused(f"{self.name}: {operation}: {result}")
        if not line and self.name == "php-redis" and self.process.wait() == -signal.SIGSEGV:
            # Version 5.3 can crash when a node restarts. PHP's process manager would also replace the worker.
            self.process = self.start()
            raise Refused(f"{self.name}: {operation}: the library crashed")
        if status != "ok":
            raise ChildProcessError(f"{self.name} has ended: {line}")
        return result

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
