"""Clients that write new keys through redis-py's cluster client, and note how long each write kept them waiting."""

import logging
import threading
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field

from machines import PORT
from redis import RedisError
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisClusterException
from redis.retry import Retry

WRITERS = 4
PAUSE_SECONDS = 0.01
BATCH = 2000

# The table counts the errors.
logging.getLogger("redis").setLevel(logging.CRITICAL)


@dataclass
class Tally:
    """What clients went through during one kind of step."""

    runs: int = 0
    writes: int = 0
    longest_wait: float = 0
    # Of clients that repeat nothing, and of those with the retries that the library has by default.
    errors: Counter[str] = field(default_factory=Counter)
    errors_after_retries: int = 0


def connect(hosts: list[str], retries: bool = False) -> RedisCluster:
    """Without `retries` a client only follows redirects, so that every error is seen."""
    nodes = [ClusterNode(host, PORT) for host in hosts]  # type: ignore[no-untyped-call]
    retry = None if retries else Retry(NoBackoff(), 0)
    return RedisCluster(startup_nodes=nodes, protocol=2, socket_timeout=10, retry=retry)


def key(writer: int, number: int) -> str:
    """Neighbours in time are in different slots; those of one slot can be read together."""
    return f"{{{number % 499}}}{writer}:{number}"


def value(name: str) -> bytes:
    return name.encode().ljust(64, b".")


class Writers:
    def __init__(self, hosts: list[str]) -> None:
        self.hosts = hosts
        self.acknowledged = [0] * WRITERS
        self.tally = Tally()
        for writer in range(WRITERS):
            threading.Thread(target=self.write, args=(writer,), daemon=True).start()

    def write(self, writer: int) -> None:
        retries = writer == 0
        client, began = connect(self.hosts, retries), time.monotonic()
        while True:
            name = key(writer, self.acknowledged[writer])
            try:
                client.set(name, value(name))
            except (RedisError, RedisClusterException) as error:
                if retries:
                    self.tally.errors_after_retries += 1
                else:
                    self.tally.errors[type(error).__name__] += 1
                with suppress(RedisError, RedisClusterException):
                    client = connect(self.hosts, retries)
            else:
                # Pauses between retries are the library's, not the cluster's.
                if not retries:
                    self.tally.longest_wait = max(self.tally.longest_wait, time.monotonic() - began)
                self.tally.writes += 1
                self.acknowledged[writer] += 1
                began = time.monotonic() + PAUSE_SECONDS
            time.sleep(PAUSE_SECONDS)


def verify(hosts: list[str], acknowledged: list[int]) -> None:
    names = sorted(key(writer, number) for writer, count in enumerate(acknowledged) for number in range(count))
    client = RedisCluster(hosts[0], PORT, protocol=2)
    for begin in range(0, len(names), BATCH):
        batch = names[begin : begin + BATCH]
        for name, found in zip(batch, client.mget_nonatomic(batch), strict=True):
            if found != value(name):
                raise SystemExit(f"{name} was acknowledged, and is {found!r}")
