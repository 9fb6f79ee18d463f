"""Clients that write new keys through redis-py's cluster client and record the latency of each write."""

import itertools
import logging
import threading
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field

from hosts import PORT
from redis import RedisError
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import RedisClusterException
from redis.retry import Retry

WRITERS = 4
PAUSE_SECONDS = 0.01
BATCH = 2000

# Silence the library's error log, because the final table counts the errors.
logging.getLogger("redis").setLevel(logging.CRITICAL)


@dataclass
class Stats:
    """Client statistics for one kind of step."""

    runs: int = 0
    writes: int = 0
    longest_wait: float = 0
    # `errors` covers the clients without retries, and `errors_after_retries` the client with the default retries.
    errors: Counter[str] = field(default_factory=Counter)
    errors_after_retries: int = 0


def connect(ips: list[str], retries: bool = False) -> RedisCluster:
    """Without `retries`, the client only follows redirects, so every error is visible."""
    nodes = [ClusterNode(ip, PORT) for ip in ips]  # type: ignore[no-untyped-call]
    retry = None if retries else Retry(NoBackoff(), 0)
    return RedisCluster(startup_nodes=nodes, protocol=2, socket_timeout=10, retry=retry)


def key(writer: int, number: int) -> str:
    """Consecutive keys fall into different slots. Keys with the same hash tag can be read together."""
    return f"{{{number % 499}}}{writer}:{number}"


def value(name: str) -> bytes:
    return name.encode().ljust(64, b".")


class Writers:
    def __init__(self, ips: list[str]) -> None:
        self.ips = ips
        self.acknowledged = [0] * WRITERS
        self.stats = Stats()
        for writer in range(WRITERS):
            threading.Thread(target=self.write, args=(writer,), daemon=True).start()

    def write(self, writer: int) -> None:
        retries = writer == 0
        client, start = connect(self.ips, retries), time.monotonic()
        while True:
            name = key(writer, self.acknowledged[writer])
            try:
                client.set(name, value(name))
            except (RedisError, RedisClusterException) as error:
                if retries:
                    self.stats.errors_after_retries += 1
                else:
                    self.stats.errors[type(error).__name__] += 1
                with suppress(RedisError, RedisClusterException):
                    client = connect(self.ips, retries)
            else:
                # Skip the retrying client, because its backoff is caused by the library and not by the cluster.
                if not retries:
                    self.stats.longest_wait = max(self.stats.longest_wait, time.monotonic() - start)
                self.stats.writes += 1
                self.acknowledged[writer] += 1
                start = time.monotonic() + PAUSE_SECONDS
            time.sleep(PAUSE_SECONDS)


def verify(ips: list[str], acknowledged: list[int]) -> None:
    names = sorted(key(writer, number) for writer, count in enumerate(acknowledged) for number in range(count))
    client = RedisCluster(ips[0], PORT, protocol=2)
    for batch in itertools.batched(names, BATCH, strict=False):
        for name, found in zip(batch, client.mget_nonatomic(batch), strict=True):
            if found != value(name):
                raise SystemExit(f"{name} was acknowledged, and is {found!r}")
