"""Writes and reads the keys of an example database, and checks every result.

Each large value follows from its key. Between those keys are small *registers*. A register has one writer, which writes
ascending versions, so its history is linearizable if each read returns a version that was already sent, and that is no
older than any version that was acknowledged or read before the read started.
"""

import base64
import concurrent.futures
import itertools
import random
import statistics
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from example_nodes import Connection, Failure, is_ok, wait_until

VALUE_BYTES = 64 << 10
# The values are slices of this many random bytes, which is far more than the window of a store's compression.
POOL_BYTES = 48 << 20
FILLERS = 32
SCANNERS = 4
PAIRS_PER_SCAN = 64

CLIENTS = 32
REGISTERS = 2048
REGISTER_BYTES = 100
READ_SHARE = 0.2


def key_of(number: int) -> str:
    return f"key{number:08}"


def run_threads(count: int, work: Callable[[int], None]) -> None:
    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        list(pool.map(work, range(count)))


class Values:
    """The large values."""

    def __init__(self, mib: int, seed: int) -> None:
        choices = random.Random(seed)
        self.pool = base64.b64encode(choices.randbytes(POOL_BYTES)).decode()
        self.count = (mib << 20) // VALUE_BYTES
        self.offsets = [choices.randrange(POOL_BYTES) for _ in range(self.count)]
        self.written = 0

    def value_of(self, number: int) -> str:
        offset = self.offsets[number]
        return self.pool[offset : offset + VALUE_BYTES]

    def fill(self, ports: list[int]) -> None:
        """Writes the keys in ascending order, as quickly as the cluster accepts them."""
        numbers = iter(range(self.count))

        def put(connection: Connection, number: int) -> None:
            request = f"put {key_of(number)} {self.value_of(number)}"
            wait_until(lambda: is_ok(connection.send(request)), lambda: f"a write returns: {connection.send(request)}")

        def work(thread: int) -> None:
            connection = Connection(ports[thread % len(ports)])
            for number in numbers:
                put(connection, number)
                self.written = max(self.written, number + 1)

        run_threads(FILLERS, work)

    def check(self, ports: list[int]) -> dict[str, str]:
        """Scans all keys, and checks the large values. Returns the other pairs."""
        others: dict[str, str] = {}

        def work(thread: int) -> None:
            connection = Connection(ports[thread % len(ports)])
            number = self.count * thread // SCANNERS
            end = self.count * (thread + 1) // SCANNERS

            start = key_of(number)
            while pairs := scan(connection, start, key_of(end)):
                for key, value in pairs:
                    if key == key_of(number) and value == self.value_of(number):
                        number += 1
                    else:
                        others[key] = value[:REGISTER_BYTES]
                start = f"{pairs[-1][0]}!"

            if number != end:
                raise Failure(f"{key_of(number)} is missing or has a wrong value")

        run_threads(SCANNERS, work)
        return others


def scan(connection: Connection, start: str, end: str) -> list[tuple[str, str]]:
    reply = connection.send(f"scan {start} {PAIRS_PER_SCAN}")
    if not is_ok(reply):
        raise Failure(f"a scan returns: {reply}")

    pairs = (pair.partition("=") for pair in reply[3:].split("\t") if pair)
    return [(key, value) for key, _, value in pairs if key < end]


@dataclass
class Register:
    key: str
    sent: int = 0
    # The highest version that was acknowledged or read.
    seen: int = 0
    rejected: set[int] = field(default_factory=set)
    # A write with an unknown outcome may take effect at any later time, so no other write may follow it.
    is_in_doubt: bool = False
    # The number of disruptions before the last read.
    checked_after: int = 0

    def check(self, version: int, oldest: int) -> None:
        if not oldest <= version <= self.sent or version in self.rejected:
            raise Failure(f"{self.key} has version {version}, but must have an accepted one of {oldest}..={self.sent}")


@dataclass
class Tally:
    """The results of the requests in a period."""

    write_seconds: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    def percentile_ms(self, share: float) -> float:
        ordered = sorted(self.write_seconds)
        return 1000 * ordered[int(share * (len(ordered) - 1))] if ordered else 0

    def median_percentile_ms(self, share: float, periods: int) -> float:
        """Divides the writes into consecutive periods, and returns the median of their percentiles."""
        bounds = [len(self.write_seconds) * number // periods for number in range(periods + 1)]
        parts = [Tally(self.write_seconds[start:end]) for start, end in itertools.pairwise(bounds)]
        return statistics.median(part.percentile_ms(share) for part in parts)


class Load:
    """The clients of the registers."""

    def __init__(self, keys: int, seed: int) -> None:
        self.seed = seed
        self.registers = [Register(f"{key_of(keys * number // REGISTERS)}-{number}") for number in range(REGISTERS)]
        # The clients spread over these ports, like those of a load balancer.
        self.ports: list[int] = []
        # The number of nodes that have been killed or stopped.
        self.disruptions = 0
        self.tally = Tally()
        self.failure: Exception | None = None

        self.lock = threading.Lock()
        self.is_running = False
        self.threads: list[threading.Thread] = []

    def start(self, writes_per_second: float | None) -> None:
        """Without a rate, each client sends its next request as soon as it has a reply."""
        interval = CLIENTS * (1 - READ_SHARE) / writes_per_second if writes_per_second else 0

        self.is_running = True
        self.threads = [threading.Thread(target=self.run_client, args=(own, interval)) for own in range(CLIENTS)]
        for thread in self.threads:
            thread.start()

    def stop(self) -> None:
        self.is_running = False
        for thread in self.threads:
            thread.join()

    def versions(self) -> list[int]:
        return [register.seen for register in self.registers]

    def check_copy(self, pairs: dict[str, str], oldest_versions: list[int]) -> None:
        """Checks that `pairs` are the registers, as they were at some time after the call of `versions`."""
        for register, oldest in zip(self.registers, oldest_versions, strict=True):
            register.check(int(pairs.pop(register.key, "0")), oldest)
        if pairs:
            raise Failure(f"no client has written {min(pairs)}")

    def run_client(self, client: int, interval: float) -> None:
        choices = random.Random(self.seed * CLIENTS + client)
        owned = self.registers[client::CLIENTS]
        connection = Connection(self.ports[0])
        due = time.monotonic() + interval * client / CLIENTS

        while self.is_running and not self.failure:
            # The latency counts from this time, so a stall also counts for the requests that it has held back.
            due = due + interval if interval else time.monotonic()
            if (pause := due - time.monotonic()) > 0:
                time.sleep(pause)

            ports = self.ports
            if connection.port != (port := ports[client % len(ports)]):
                connection = Connection(port)

            try:
                if choices.random() < READ_SHARE:
                    self.read(connection, choices.choice(self.registers))
                else:
                    self.write(connection, choices.choice(owned), due)
            except (Failure, ValueError) as failure:
                self.failure = failure

    def write(self, connection: Connection, register: Register, due: float) -> None:
        # A write would hide the loss of its predecessor, so the first access after a disruption is a read.
        if register.is_in_doubt or register.checked_after < self.disruptions:
            self.read(connection, register)
            return

        register.sent += 1
        reply = connection.send(f"put {register.key} {register.sent:0{REGISTER_BYTES}}")
        if is_ok(reply):
            self.note_seen(register, register.sent)
            self.tally.write_seconds.append(time.monotonic() - due)
            return

        self.tally.errors.append(reply)
        if reply.startswith("error"):
            register.rejected.add(register.sent)
            register.check(register.seen, 0)
        else:
            register.is_in_doubt = True

    def read(self, connection: Connection, register: Register) -> None:
        oldest = register.seen
        disruptions = self.disruptions
        reply = connection.send(f"get {register.key}")
        if not is_ok(reply) and "key does not exist" not in reply:
            self.tally.errors.append(reply)
            return

        version = int(reply[3:]) if is_ok(reply) else 0
        register.check(version, oldest)
        register.checked_after = disruptions
        self.note_seen(register, version)

    def note_seen(self, register: Register, version: int) -> None:
        with self.lock:
            register.seen = max(register.seen, version)
