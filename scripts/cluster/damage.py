#!/usr/bin/env python3
"""Damages the store of a real cluster, and checks that no result is wrong.

PROGRAM must have the flags and the protocol of examples/ranges, and must keep its store in DIR/data. Each round starts
three nodes, and flips a bit in, truncates or deletes one file of one store. It then reads, writes, backs up and moves
the data in a random order. A node may refuse to open with exit code 1 and an `error:` line, and its store is then
emptied.

Every fifth seed instead damages cold data. It flips a bit in a different partition on each of two nodes, and then
provokes compactions without reading those partitions. If a node reports the damage, its bad files must disappear.

A round fails if a result is wrong, if replicas differ, if a node crashes, or if a step still fails after two minutes.
Each round has the next seed, which fixes its choices but not its timing. A failed round keeps its directory.
"""

import argparse
import base64
import concurrent.futures
import contextlib
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from example_nodes import TARGET, Failure, Node, is_ok, wait_until

PARTITIONS = 6
KEYS_PER_PARTITION = 16
KEYS = PARTITIONS * KEYS_PER_PARTITION
# The first and the last bytes of a file usually hold its metadata.
EDGE_BYTES = 2000
# A node logs this if a store has returned wrong data without an error.
DIVERGENCE = re.compile("replica is quarantined.*(differs|disputed)")
QUARANTINE = "replica is quarantined"

SEEDS_PER_COLD_ROUND = 5
# The hot partitions enclose the cold partitions, so that each new table overlaps the damaged tables.
COLD_PARTITIONS = (1, 4)
HOT_PARTITIONS = (0, PARTITIONS - 1)
# Each restart adds a table, and the engines compact after at most 16 tables.
COLD_RESTARTS_MAX = 18
# The time in which a restarted store can compact and report the damage.
COMPACTION_SECONDS = 2
# Random text of this length is unique, and LZ4 and Snappy rarely interrupt it.
NEEDLE_BYTES = 24
NEEDLES_MAX = 64
NOT_A_TABLE = re.compile(r"journal.*|.*\.(log|trash)")


def damage_file(store: Path, choices: random.Random) -> str:
    """Chooses a kind of file first, so that the only manifest is not hidden among many tables."""
    kinds: dict[str, list[Path]] = {}
    for path in sorted(store.rglob("*")):
        if path.is_file() and path.suffix != ".trash":
            kinds.setdefault(re.sub(r"\d+", "", str(path.relative_to(store))), []).append(path)
    if not kinds:
        raise Failure(f"{store} has no files")

    weights = [1 + sum(path.stat().st_size for path in paths) ** 0.3 for paths in kinds.values()]
    path = choices.choice(choices.choices(list(kinds.values()), weights)[0])
    name = path.relative_to(store)
    # Preallocated space holds no data.
    size = len(path.read_bytes().rstrip(b"\0"))

    action = choices.choice(["delete", "truncate", "truncate", "flip", "flip", "flip"])
    if action == "delete" or size == 0:
        path.unlink()
        return f"delete {name}"

    near = choices.randrange(min(size, EDGE_BYTES))
    offset = choices.choice([near, size - 1 - near, choices.randrange(size), choices.randrange(size)])
    with path.open("r+b") as file:
        if action == "truncate":
            file.truncate(offset)
        else:
            flipped = os.pread(file.fileno(), 1, offset)[0] ^ 1 << choices.randrange(8)
            os.pwrite(file.fileno(), bytes([flipped]), offset)
    return f"{action} {name} at {offset} of {size}"


def damage_value(store: Path, value: str, choices: random.Random) -> list[Path]:
    """Flips a bit of a value in each table that has the value, and returns those tables."""
    paths = [path for path in sorted(store.rglob("*")) if path.is_file() and not NOT_A_TABLE.fullmatch(path.name)]
    contents = {path: path.read_bytes() for path in paths}

    for _ in range(NEEDLES_MAX):
        start = choices.randrange(len(value) - NEEDLE_BYTES)
        needle = value[start : start + NEEDLE_BYTES].encode()
        offsets = {path: offset for path, content in contents.items() if (offset := content.find(needle)) >= 0}

        # Tables may be hard links to one file, so each write must have the same result.
        for path, offset in offsets.items():
            with path.open("r+b") as file:
                os.pwrite(file.fileno(), bytes([needle[0] ^ 1]), offset)
        if offsets:
            return list(offsets)

    raise Failure(f"no table in {store} has the text of a value; turn off compression other than LZ4 and Snappy")


def key_of(number: int) -> str:
    return f"key{number:03}"


class Round:
    def __init__(self, args: argparse.Namespace, seed: int, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.args = args
        self.choices = random.Random(seed)
        self.steps: list[str] = []
        self.is_cold = seed % SEEDS_PER_COLD_ROUND == 0

        self.nodes = [Node(args.program, number, directory / str(number), cleanup) for number in (1, 2, 3, 4)]
        self.restored = Node(args.program, 1, directory / "restored", cleanup)
        self.members = ",".join(node.address for node in self.nodes[:3])
        self.victim, self.client, self.bystander = self.choices.sample(self.nodes[:3], 3)

        self.pairs: dict[str, str] = {}
        # After a write with an unknown outcome, a key may also have its old value. Such a key gets no further writes.
        self.alternatives: dict[str, str | None] = {}
        self.first_values: dict[str, str] = {}

    def run(self) -> None:
        self.fill()
        if self.is_cold:
            self.damage_cold_data()
        else:
            self.damage()

        # Any of these steps can be the first to meet the damage.
        steps: list[Callable[[], None]] = [self.read, self.write, self.move, self.back_up]
        self.choices.shuffle(steps)
        for step in [*steps, self.write, self.read]:
            self.steps.append(step.__name__.replace("_", " "))
            step()

        for node in self.nodes:
            node.check_running()
            if line := DIVERGENCE.search(node.log()):
                raise Failure(f"node {node.id} has logged: {line.group()}")

    def fill(self) -> None:
        """Leaves several versions of the keys in the victim's files. Most engines flush their log at a restart."""
        for node in self.nodes[:3]:
            node.start("--initial", self.members)
        self.wait_for_status("settled .*")

        for partition in range(1, PARTITIONS):
            self.split(partition)
        for number in range(KEYS):
            self.change("put", key_of(number))
        self.first_values = dict(self.pairs)

        for _ in range(2):
            self.victim.shut_down()
            # The victim then receives its partitions again.
            if self.choices.random() < 0.15:
                shutil.rmtree(self.victim.store)
            self.victim.start("--initial", self.members)
            self.write()
            self.wait_for_status("settled .*")

    def split(self, partition: int) -> None:
        def has_split() -> bool:
            reply = self.client.send(f"split {key_of(partition * KEYS_PER_PARTITION)}")
            return is_ok(reply) or int(self.call(self.client, "status").split()[2]) > partition

        wait_until(has_split, lambda: "a partition does not split")

    def damage(self) -> None:
        state = self.choices.choice(["running", "running", "killed", "shut down"])
        self.steps.append(f"node {self.victim.id} {state}")
        if state == "killed":
            self.victim.kill()
        elif state == "shut down":
            self.victim.shut_down()

        def has_damaged() -> bool:
            # A running engine may delete the chosen file.
            with contextlib.suppress(FileNotFoundError):
                self.steps.append(damage_file(self.victim.store, self.choices))
                return True
            return False

        wait_until(has_damaged, lambda: "no file lasts long enough to be damaged")

        # An engine reads some files only when it opens, and its cache can hide the damage of other files.
        if state != "running" or self.choices.random() < 0.5:
            self.restart_victim()

    def restart_victim(self) -> None:
        self.victim.check_running()
        self.victim.kill()
        if self.victim.try_start("--initial", self.members):
            self.steps.append("rejected and emptied")
            shutil.rmtree(self.victim.store)
            self.victim.start("--initial", self.members)
        else:
            self.steps.append("restarted")

    def damage_cold_data(self) -> None:
        victims = (self.victim, self.bystander)
        targets = zip(victims, COLD_PARTITIONS, strict=True)
        bad_files = {node: self.damage_partition(node, cold) for node, cold in targets}

        for restarts in range(COLD_RESTARTS_MAX):
            self.write(HOT_PARTITIONS)
            if restarts >= COLD_RESTARTS_MAX // 2:
                self.overwrite(COLD_PARTITIONS)
            time.sleep(COMPACTION_SECONDS)

            unaware = [node for node in victims if QUARANTINE not in node.log()]
            if not unaware:
                break
            for node in unaware:
                node.shut_down()
                node.start("--initial", self.members)
                self.write(HOT_PARTITIONS)

        for node in victims:
            if QUARANTINE in node.log():
                self.wait_for_deletion(bad_files[node])
                self.steps.append(f"node {node.id} has dropped the damage")
            else:
                self.steps.append(f"node {node.id} has not met the damage")

        self.wait_for_status("settled .*")
        if QUARANTINE in self.client.log():
            raise Failure(f"node {self.client.id} has quarantined a sound replica")

    def damage_partition(self, node: Node, partition: int) -> list[Path]:
        # Some engines move their log into tables only when they open.
        node.shut_down()
        node.start("--initial", self.members)
        node.shut_down()

        # The neighbours of such a key are in the same table, so that the damage stays within its partition.
        first = partition * KEYS_PER_PARTITION
        inner = map(key_of, range(first + 3, first + KEYS_PER_PARTITION - 3))
        unchanged = [key for key in inner if self.pairs.get(key) == self.first_values[key]]
        key = self.choices.choice([key for key in unchanged if key not in self.alternatives])

        tables = damage_value(node.store, self.pairs[key], self.choices)
        self.steps.append(f"flip the cold {key} on node {node.id}")

        node.start("--initial", self.members)
        self.wait_for_status("settled .*")
        return tables

    def wait_for_deletion(self, paths: list[Path]) -> None:
        """The other partitions must accept writes meanwhile."""

        def are_deleted() -> bool:
            self.write(HOT_PARTITIONS)
            return not any(path.exists() for path in paths)

        wait_until(are_deleted, lambda: f"the store keeps its bad files {', '.join(map(str, paths))}")

    def read(self) -> None:
        self.check_scan(self.client)
        for key in map(key_of, range(KEYS)):
            reply = self.call(self.client, f"get {key}", lambda reply: is_ok(reply) or "key does not exist" in reply)
            self.check_value(key, reply[3:] if is_ok(reply) else None)

    def write(self, partitions: Iterable[int] = range(PARTITIONS)) -> None:
        """An append reads the old value on every replica, and shows a lost or repeated command."""
        for partition in partitions:
            first = partition * KEYS_PER_PARTITION
            for verb in ("put", "append", "append", "delete"):
                self.change(verb, key_of(first + self.choices.randrange(KEYS_PER_PARTITION)))

            # The outcomes above may all be unknown, so require one acknowledged write. This key never has a value.
            self.call(self.client, f"delete {key_of(first)}-probe")

    def overwrite(self, partitions: Iterable[int]) -> None:
        """A store with a tree per partition compacts a partition only after writes to it. A put reads no data."""
        for partition in partitions:
            for number in range(KEYS_PER_PARTITION):
                self.change("put", key_of(partition * KEYS_PER_PARTITION + number))

    def back_up(self) -> None:
        self.call(self.client, "backup")
        self.restored.start("--initial", self.restored.address)
        shutil.move(self.client.directory / "backup", self.restored.directory)

        self.call(self.restored, "restore", lambda reply: is_ok(reply) or "already" in reply)
        self.check_scan(self.restored)
        self.restored.kill()

    def move(self) -> None:
        """Replaces the damaged node or a sound node. The second case must not spread the damage."""
        leaving = self.choices.choice([self.victim, self.bystander, self.bystander])
        self.steps[-1] += f" from node {leaving.id}"

        added = self.nodes[3]
        added.start("--join", self.members)
        self.call(self.client, f"add {added.id} {added.address}")
        self.call(self.client, f"remove {leaving.id}")

        remaining = "".join(rf" {node.id}:\d+" for node in self.nodes if node is not leaving)
        self.wait_for_status(rf"\w+ \d+{remaining}( \(.*)?")
        leaving.check_running()
        leaving.kill()

    def change(self, verb: str, key: str) -> None:
        length = {"put": (self.args.mib << 20) // KEYS, "append": 8, "delete": 0}[verb]
        value = base64.b64encode(self.choices.randbytes(length)).decode()[:length]
        if key in self.alternatives:
            return

        reply = self.call(self.client, f"{verb} {key} {value}", lambda reply: not reply.startswith("error"))
        if not is_ok(reply):
            self.alternatives[key] = self.pairs.get(key)

        old = self.pairs.pop(key, "")
        if verb != "delete":
            self.pairs[key] = old + value if verb == "append" else value

    def check_scan(self, node: Node) -> None:
        text = self.call(node, f"scan {2 * KEYS}")[3:]
        scanned = [pair.partition("=") for pair in text.split("\t") if pair]
        found = {key: value for key, _, value in scanned}
        if [key for key, _, _ in scanned] != sorted(found):
            raise Failure("a scan has repeated or reordered keys")

        for key in found.keys() | self.pairs.keys():
            self.check_value(key, found.get(key))

    def check_value(self, key: str, found: str | None) -> None:
        expected = self.pairs.get(key)
        if found not in (expected, self.alternatives.get(key, expected)):
            raise Failure(f"{key} is wrong: it ends with {str(found)[-30:]}, and should end with {str(expected)[-30:]}")

    def wait_for_status(self, pattern: str) -> None:
        self.call(self.client, "status", lambda reply: re.fullmatch(f"ok {pattern}", reply) is not None)

    def call(self, node: Node, request: str, is_final: Callable[[str], bool] = is_ok) -> str:
        """Repeats a request until its reply is final."""
        reply = ""

        def attempt() -> bool:
            nonlocal reply
            for other in [*self.nodes, self.restored]:
                other.check_running()

            reply = node.send(request)
            if "the requests are" in reply:
                raise Failure(f"the program does not know the request `{request[:30]}`; see --help")
            return is_final(reply)

        wait_until(attempt, lambda: f"`{request[:30]}` still returns: {reply[:300]}")
        return reply


def run_round(args: argparse.Namespace, seed: int) -> bool:
    directory = Path(tempfile.mkdtemp(prefix=f"damage-{seed}-", dir=args.dir))
    with contextlib.ExitStack() as cleanup:
        current = Round(args, seed, directory, cleanup)
        try:
            current.run()
        except (Failure, subprocess.TimeoutExpired) as failure:
            print(f"seed {seed}: {'; '.join(current.steps)}; FAILED: {failure}; see {directory}", flush=True)
            return False

    print(f"seed {seed}: {'; '.join(current.steps)}", flush=True)
    shutil.rmtree(directory)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", metavar="PROGRAM", type=lambda path: Path(path).resolve())
    parser.add_argument("--rounds", type=int, default=200, help="default: 200")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first round (default: 1)")
    parser.add_argument("--cold", action="store_true", help="run only the seeds that damage cold data")
    parser.add_argument("--jobs", type=int, default=4, help="the number of concurrent rounds (default: 4)")
    parser.add_argument("--mib", type=int, default=2, help="the size of the data, from 1 to 90 (default: 2)")
    parser.add_argument("--dir", type=Path, default=TARGET, help="a directory on a disk (default: target)")

    args = parser.parse_args()
    if not shutil.which(args.program):
        parser.error(f"{args.program} is not an executable file")
    if args.rounds < 1 or args.jobs < 1 or not 1 <= args.mib <= 90:
        parser.error("--rounds and --jobs must be at least 1, and --mib must be from 1 to 90")

    seeds = range(args.seed, args.seed + args.rounds)
    if args.cold:
        first = args.seed + -args.seed % SEEDS_PER_COLD_ROUND
        seeds = range(first, first + args.rounds * SEEDS_PER_COLD_ROUND, SEEDS_PER_COLD_ROUND)

    args.dir.mkdir(parents=True, exist_ok=True)
    with concurrent.futures.ThreadPoolExecutor(args.jobs) as pool:
        results = list(pool.map(lambda seed: run_round(args, seed), seeds))

    if not all(results):
        sys.exit(f"{results.count(False)} of {args.rounds} rounds have failed")
    print(f"all {args.rounds} rounds have passed")


if __name__ == "__main__":
    main()
