#!/usr/bin/env python3
"""Measures how resharding one large slot affects the writes to other slots, on three local servers.

Fails if a group loses its leader, if a write to another slot fails or takes 100 ms longer than the median before the
resharding, or if data is lost. A write's time includes its redirects.
The servers use their default timeouts. The default size needs 5 GB of memory and 3 GB of disk.
"""

import argparse
import binascii
import concurrent.futures
import contextlib
import itertools
import json
import pathlib
import random
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable

SLOTS, BATCH, EXCESS_MAX_MS, WAIT_MAX_SECONDS = 16384, 5000, 100, 300
TARGET = pathlib.Path(__file__).resolve().parents[2] / "target"


class Rejected(Exception):
    """An error reply."""


class Client:
    """Follows redirects, and retries nothing else."""

    def __init__(self, ports: list[int]) -> None:
        self.port = ports[0]
        self.links = {port: socket.create_connection(("127.0.0.1", port), 30).makefile("rwb") for port in ports}

    def ask(self, *words: bytes) -> bytes:
        request = b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)
        deadline = time.monotonic() + 5
        while True:
            link = self.links[self.port]
            link.write(request)
            link.flush()
            line = link.readline().strip()
            if not line.startswith(b"-MOVED") or time.monotonic() > deadline:
                break
            self.port = int(line.rsplit(b":", 1)[1])
        if line[:1] in (b"-", b""):
            raise Rejected(line)
        return link.read(int(line[1:]) + 2)[:-2] if line[:1] == b"$" and line != b"$-1" else line[1:]


def slot_of(tag: bytes) -> int:
    return binascii.crc_hqx(tag, 0) % SLOTS


def tag_of(slot: int) -> bytes:
    return next(tag for tag in (b"%d" % number for number in itertools.count()) if slot_of(tag) == slot % SLOTS)


def value_of(number: int) -> bytes:
    return b"%050d" % number


def operate(args: argparse.Namespace, *words: str) -> subprocess.CompletedProcess[str]:
    command = [args.binary, "cluster", *words, "--target", f"127.0.0.1:{args.port}"]
    if words[0] != "verify":
        command += ["--ignore", "disk_filling"]
    return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_MAX_SECONDS)


def wait_until_healthy(args: argparse.Namespace) -> None:
    deadline = time.monotonic() + WAIT_MAX_SECONDS
    while (status := operate(args, "status")).returncode:
        if time.monotonic() > deadline:
            sys.exit(f"the cluster is not healthy: {status.stderr}")
        time.sleep(0.5)


def leader_changes(port: int) -> int:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    lines = opener.open(f"http://127.0.0.1:{port + 20000}/metrics", timeout=30).read().decode().splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith("raftyard_leader_changes_total"))


def misplaced_leaders(args: argparse.Namespace) -> int:
    """Waits for the first leaders of the new groups. Returns how many of them will hand over to a preferred leader."""
    for _ in range(WAIT_MAX_SECONDS):
        status = json.loads(operate(args, "status", "--json").stdout)
        if status["without_leader"] == 0 and ("resharding" in status or status["groups"] == 6):
            leads: list[int] = [node["leads"] for node in status["nodes"]]
            return sum(max(0, count - sum(leads) // len(leads)) for count in leads)
        time.sleep(0.2)
    sys.exit("the new groups have no leaders")


def write_until(stop: threading.Event, ports: list[int], keys: list[bytes]) -> tuple[list[float], list[Rejected]]:
    """Returns the times of the writes in milliseconds, and their errors."""
    client, times, errors = Client(ports), [], []
    for key in itertools.takewhile(lambda _: not stop.wait(0.002), itertools.cycle(keys)):
        start = time.monotonic()
        try:
            client.ask(b"SET", key, b"v")
        except Rejected as error:
            errors.append(error)
        times.append((time.monotonic() - start) * 1000)
    return times, errors


def measure(
    name: str, ports: list[int], key_sets: list[list[bytes]], action: Callable[[], None]
) -> tuple[float, float, list[Rejected]]:
    """Runs one writer for each set of keys during an action. Returns the median, the maximum and the errors."""
    stop, start = threading.Event(), time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(len(key_sets)) as pool:
        writers = [pool.submit(write_until, stop, ports, keys) for keys in key_sets]
        try:
            action()
        finally:
            stop.set()
    times = sorted(value for writer in writers for value in writer.result()[0])
    errors = [error for writer in writers for error in writer.result()[1]]
    median, tail = times[len(times) // 2], times[len(times) * 99 // 100]
    print(
        f"{name}: {time.monotonic() - start:.1f} s, {len(times)} writes, {len(errors)} failed, "
        f"median {median:.1f} ms, p99 {tail:.1f} ms, maximum {times[-1]:.1f} ms",
        *errors[:3],
        flush=True,
    )
    return median, times[-1], errors


def run(args: argparse.Namespace, ports: list[int]) -> int:
    rng = random.Random(args.seed)
    slot = rng.randrange(SLOTS)
    tag = b"{%s}" % tag_of(slot)
    write, read = ([b"HSET", tag], [b"HGET", tag]) if args.hash else ([b"MSET"], [b"GET"])
    wait_until_healthy(args)
    client = Client(ports)
    for numbers in itertools.batched(range(args.keys), BATCH, strict=False):
        client.ask(*write, *(word for number in numbers for word in (b"%s%d" % (tag, number), value_of(number))))
    wait_until_healthy(args)
    print(f"seed {args.seed}: {args.keys} {'fields' if args.hash else 'keys'} in slot {slot}", flush=True)

    handovers = 0

    def reshard() -> None:
        nonlocal handovers
        if (result := operate(args, "reshard", "--groups", "6", "--timeout", "0")).returncode not in (0, 3):
            sys.exit(f"the resharding was rejected: {result.stderr}")
        handovers = misplaced_leaders(args)
        if (result := operate(args, "reshard", "--groups", "6")).returncode:
            sys.exit(f"the resharding has failed: {result.stderr}")
        # The nodes now delete the old groups.
        time.sleep(3)
        handovers -= misplaced_leaders(args)

    # The neighbours of the large slot are the most exposed, and so is a slot that shares its bucket.
    key_sets = [[tag_of(slot + distance)] for distance in (-1, 1, 256)]
    key_sets.append([key for key in (b"%d" % rng.getrandbits(40) for _ in range(1000)) if slot_of(key) != slot])
    usual, _, _ = measure("before", ports, key_sets, lambda: time.sleep(10))
    before = [leader_changes(port) for port in ports]
    _, longest, errors = measure("resharding from 3 to 6 groups", ports, key_sets, reshard)
    elections = max(leader_changes(port) - count for port, count in zip(ports, before, strict=True)) - 6 - handovers
    count = client.ask(b"HLEN", tag) if args.hash else client.ask(b"CLUSTER", b"COUNTKEYSINSLOT", b"%d" % slot)
    samples = rng.choices(range(args.keys), k=1000)
    is_intact = int(count) == args.keys and all(client.ask(*read, b"%s%d" % (tag, n)) == value_of(n) for n in samples)
    is_intact = is_intact and operate(args, "verify").returncode == 0
    print(
        f"new groups: 6 first leaders, {handovers} handovers; other leader changes: {elections}; "
        f"data intact: {is_intact}"
    )
    return 0 if elections == 0 and not errors and longest <= usual + EXCESS_MAX_MS and is_intact else 1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--keys", type=int, default=3_000_000, help="the size of the large slot")
    parser.add_argument("--seed", type=int, default=1, help="chooses the large slot and the other keys")
    parser.add_argument("--hash", action="store_true", help="fill one hash with fields instead")
    parser.add_argument("--port", type=int, default=7950, help="the first of three client ports on loopback")
    parser.add_argument("--binary", type=pathlib.Path, default=TARGET / "release/raftyard", help="the executable")
    args = parser.parse_args()
    if args.keys < 1:
        parser.error("--keys must be at least 1")
    if not args.binary.is_file():
        parser.error(f"{args.binary} does not exist: run `cargo build --release`")
    ports = [args.port + index for index in range(3)]
    for port in ports:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            parser.error(f"cannot use port {port} ({error}): choose another --port")
    peers = ",".join(f"{node}=127.0.0.1:{port}" for node, port in enumerate(ports, 1))
    TARGET.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=TARGET) as home, contextlib.ExitStack() as stack:
        for node in "123":
            flags = ["--node", node, "--peers", peers, "--groups", "3", "--log-level", "error"]
            server = subprocess.Popen([args.binary.resolve(), "serve", *flags], cwd=home, stdout=subprocess.DEVNULL)
            stack.callback(stack.enter_context(server).kill)
        return run(args, ports)


if __name__ == "__main__":
    sys.exit(main())
