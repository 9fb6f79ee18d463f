"""A typical application workload, and the invariants that must hold under any node failure."""

import threading
import time
from collections import Counter

from library import Library, Refused
from servers import wait_until

# Expiry of the locks that the drivers acquire.
LOCK_S = 3
# Number of keys of each kind. There are enough that every node leads some of them.
SPREAD = 8
PAUSE_S = 0.03


class Violation(Exception):
    """The cluster violated a guarantee."""


class Lock:
    """Tracks the holder of the lock for which all libraries compete."""

    def __init__(self) -> None:
        self.mutex = threading.Lock()
        self.held_until: dict[str, float] = {}

    def taken(self, holder: str, asked_at: float) -> None:
        with self.mutex:
            self.held_until[holder] = asked_at + LOCK_S
            holders = [name for name, until in self.held_until.items() if time.monotonic() < until]
        if len(holders) > 1:
            raise Violation(f"the lock is held twice: {holders}")

    def giving_back(self, holder: str) -> None:
        with self.mutex:
            del self.held_until[holder]


class Workload:
    def __init__(self, library: Library, lock: Lock) -> None:
        self.name, self.call, self.lock = library.name, library.call, lock
        self.steps = [self.write, self.count, self.session, self.transaction, self.locked]
        self.round = self.clean_rounds = self.writes = self.locks = 0
        self.errors: Counter[str] = Counter()
        # The read operation, key and value of each acknowledged write, and the highest value seen for each counter.
        self.values: list[tuple[str, str, str]] = []
        self.counters: Counter[str] = Counter()

    def run_calm(self) -> None:
        """Runs the workload on a healthy cluster, where no operation may fail."""
        for _ in range(SPREAD):
            self.round += 1
            for step in [*self.steps, self.expire]:
                step()
        self.expect(self.locks == SPREAD, "a lock that was given back could not be taken")

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(PAUSE_S):
            self.round += 1
            self.clean_rounds += 1
            for step in self.steps:
                try:
                    step()
                except Refused as error:
                    self.errors[str(error)] += 1
                    self.clean_rounds = 0

    def verify(self) -> bool:
        """Reads back every acknowledged write. Returns False if an error interrupted the check."""
        try:
            while self.values:
                self.expect_value(*self.values[-1])
                self.values.pop()
            for key in self.counters:
                self.observe(key, self.call("get", key))
        except Refused as error:
            self.errors[str(error)] += 1
            return False
        return True

    def write(self) -> None:
        self.store("set", "replica_get", f"{self.name}:value:{self.round}")

    def session(self) -> None:
        self.store("save_session", "load_session", f"{self.name}:session:{self.round}")

    def count(self) -> None:
        key = f"{self.name}:counter:{self.round % SPREAD}"
        self.observe(key, self.call("incr", key), increment=1)
        self.observe(key, self.call("replica_get", key))
        self.observe(key, self.call("get", key))

    def transaction(self) -> None:
        key = f"{{{self.name}:account:{self.round % SPREAD}}}"
        first, second = self.call("incr_both", f"{key}a", f"{key}b").split()
        self.expect(first == second, f"half a transaction was done: {first} and {second}")
        self.observe(f"{key}a", first, increment=1)

    def locked(self) -> None:
        token, asked_at = f"{self.name}:{self.round}", time.monotonic()
        if self.call("lock", "lock", token) == "1":
            self.lock.taken(token, asked_at)
            time.sleep(PAUSE_S / 2)
            self.lock.giving_back(token)
            self.call("unlock", "lock", token)
            self.locks += 1

    def expire(self) -> None:
        key = f"{self.name}:cached:{self.round}"
        self.call("set_for_10_ms", key)
        time.sleep(PAUSE_S)
        wait_until(f"{key} expires", lambda: not self.call("replica_get", key))

    def store(self, write: str, read: str, key: str) -> None:
        value = str(self.round)
        self.call(write, key, value)
        self.writes += 1
        self.values.append((read, key, value))
        self.expect_value(read, key, value)

    def observe(self, key: str, result: str, increment: int = 0) -> None:
        """Checks that a counter never decreases. It may skip values, because libraries retry requests."""
        value, least = int(result or 0), self.counters[key] + increment
        self.expect(value >= least, f"{key} is {value} instead of at least {least}")
        self.counters[key] = value
        self.writes += increment

    def expect_value(self, operation: str, key: str, value: str) -> None:
        found = self.call(operation, key)
        self.expect(found == value, f"{key} is {found!r} instead of {value!r}")

    def expect(self, holds: bool, otherwise: str) -> None:
        if not holds:
            raise Violation(f"{self.name}: {otherwise}")
