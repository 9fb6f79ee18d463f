#!/usr/bin/env python3
"""Fills the ext4 volumes of a cluster with default settings twice, and recovers by deleting keys and by adding nodes.

PROGRAM is one of the example databases: ranges, rocks-ranges or pebbledb. Each node has one volume for its log and its
store. Clients write incompressible values in random order, as quickly as the cluster accepts them. The cluster must
reject their writes before a volume has run out of space, and must keep serving reads and deletions. At the end, every
acknowledged value must exist, and no rejected or deleted value.

With --smaller-by, the third volume is smaller, so its node runs out of space while the majority accepts writes.
The clients then delete three quarters of the keys, and that node must get all replicas back without an operator. This
takes more than five minutes, because the cluster waits for down_after.

The script needs root, loop devices, and free space of five volumes. The exit code is 1 if a check fails.
"""

import argparse
import contextlib
import itertools
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from checked_load import FILLERS, VALUE_BYTES, Values, run_threads
from example_nodes import TARGET, Connection, Failure, Node, is_ok, wait_until

FIRST_NODES = 3
ADDED_NODES = 2
READERS = 3
RECOVERY_MAX_SECONDS = 600
# The stores count as full when they have rejected all writes for this long, because a log or a compaction may still
# give space back.
FULL_SECONDS = 8
# A recovery must accept writes to this many scattered keys in a row, so that it covers all partitions.
PROBES = 200
REJECTION = "the partition is full"
ABSENT = "error the key does not exist"


def key_of(number: int) -> str:
    """Scatters consecutive numbers over the key space."""
    return f"key{number * 0x9E3779B1 % 2**32:08x}"


class Run:
    def __init__(self, args: argparse.Namespace, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.args = args
        self.directory = directory
        self.cleanup = cleanup
        self.nodes: list[Node] = []
        self.values = Values(args.mib, seed=1)
        self.numbers = itertools.count()
        self.stored: set[int] = set()
        self.absent: set[int] = set()
        self.free_bytes_min = args.mib << 20

    def run(self) -> None:
        first = [self.prepare_node() for _ in range(FIRST_NODES)]
        for node in first:
            node.start("--initial", ",".join(own.address for own in first), "--library-defaults")
        self.insist("put first 1")

        if self.args.smaller_by:
            self.recover_small_volume()
        else:
            self.recover_equal_volumes()

        self.check_nodes()
        self.check(sorted(self.stored | self.absent))
        print(f"{len(self.stored)} values are intact, and {len(self.absent)} rejected or deleted keys are absent")

    def recover_equal_volumes(self) -> None:
        self.fill()
        capacity = len(self.stored)
        self.delete(sorted(self.stored)[::2])
        self.wait_for_writes("deleting half of the keys")

        # The stores must free the deleted data, or its compaction could stand in for the added nodes.
        self.fill(values_min=capacity * 3 // 4)
        for _ in range(ADDED_NODES):
            node = self.prepare_node()
            node.start("--join", self.nodes[0].address, "--library-defaults")
            self.insist(f"add {node.id} {node.address}")
        self.wait_for_writes(f"adding {ADDED_NODES} nodes")

    def recover_small_volume(self) -> None:
        self.fill()
        self.delete(sorted(self.stored.difference(sorted(self.stored)[::4])))
        self.wait_for_writes("deleting three quarters of the keys")

        first, second, small = self.nodes
        started = time.monotonic()

        def has_recovered() -> bool:
            usage = shutil.disk_usage(small.directory)
            return usage.free > usage.total // 4 and first.send("status").startswith("ok settled")

        def describe() -> str:
            return f"node {small.id} does not recover; the status is: {first.send('status')}"

        wait_until(has_recovered, describe, RECOVERY_MAX_SECONDS)
        print(f"node {small.id} has all replicas {time.monotonic() - started:.0f} s later")

        # The majority now needs the new replicas.
        second.kill()
        self.nodes.remove(second)
        self.wait_for_writes(f"killing node {second.id}")

    def prepare_node(self) -> Node:
        node_id = len(self.nodes) + 1
        volume = self.directory / f"volume-{node_id}"
        self.mount(volume, self.args.mib - (self.args.smaller_by if node_id == FIRST_NODES else 0))

        node = Node(self.args.program, node_id, volume / "node", self.cleanup)
        node.output = self.directory / f"{node_id}.txt"
        self.nodes.append(node)
        return node

    def mount(self, volume: Path, mib: int) -> None:
        image = volume.with_suffix(".img")
        volume.mkdir()
        with image.open("wb") as file:
            file.truncate(mib << 20)
        self.cleanup.callback(image.unlink)

        # Without blocks for root, the nodes get the same space as those of another user.
        subprocess.run(["mkfs.ext4", "-q", "-F", "-m", "0", "-b", "4096", image], check=True)
        subprocess.run(["mount", "-o", "loop", image, volume], check=True)
        self.cleanup.callback(lambda: subprocess.run(["umount", "--lazy", volume], check=True))

    def insist(self, request: str) -> None:
        node = self.nodes[0]
        wait_until(lambda: is_ok(node.send(request)), lambda: f"{request} returns: {node.send(request)}")

    def value_of(self, number: int) -> str:
        return self.values.value_of(number % self.values.count)

    def connect(self, thread: int) -> Connection:
        return Connection(self.nodes[thread % len(self.nodes)].client_port)

    def fill(self, values_min: int = 0) -> None:
        started = time.monotonic()
        accepted_at = started

        def work(thread: int) -> None:
            nonlocal accepted_at
            connection = self.connect(thread)

            while True:
                number = next(self.numbers)
                reply = connection.send(f"put {key_of(number)} {self.value_of(number)}")
                self.note_free_space()
                waited = time.monotonic() - accepted_at

                if is_ok(reply):
                    self.stored.add(number)
                    accepted_at = time.monotonic()
                    continue
                self.nodes[thread % len(self.nodes)].check_running()
                if reply.startswith("error"):
                    self.absent.add(number)
                if REJECTION in reply and waited > FULL_SECONDS and len(self.stored) >= values_min:
                    return
                if waited > RECOVERY_MAX_SECONDS:
                    raise Failure(f"a write returns: {reply}")
                time.sleep(0.5)

        run_threads(FILLERS, work)
        print(
            f"full with {len(self.stored) * VALUE_BYTES >> 20} MiB after {accepted_at - started:.0f} s; "
            f"no volume has had less than {self.free_bytes_min >> 20} MiB free"
        )

        self.check_nodes()
        self.check(sorted(self.stored)[-PROBES:])

    def check_nodes(self) -> None:
        for node in self.nodes:
            node.check_running()

        # Go writes this message in lower case.
        failed = {node.id for node in self.nodes if "no space left" in node.log().lower()}
        if self.args.smaller_by:
            failed.discard(FIRST_NODES)
        if failed:
            raise Failure(f"the volumes of the nodes {sorted(failed)} have run out of space")

    def note_free_space(self) -> None:
        free = [shutil.disk_usage(node.directory).free for node in self.nodes]
        self.free_bytes_min = min(self.free_bytes_min, *free)

    def delete(self, numbers: list[int]) -> None:
        def work(thread: int) -> None:
            connection = self.connect(thread)
            for number in numbers[thread::FILLERS]:
                if not is_ok(reply := connection.send(f"delete {key_of(number)}")):
                    raise Failure(f"a deletion returns: {reply}")

        run_threads(FILLERS, work)
        self.stored.difference_update(numbers)
        self.absent.update(numbers)

    def wait_for_writes(self, remedy: str) -> None:
        node = self.nodes[0]
        started = time.monotonic()

        def accepts_writes() -> bool:
            return all(is_ok(node.send(f"put {key_of(number)}-probe 1")) for number in range(PROBES))

        def describe() -> str:
            return f"the writes do not resume after {remedy}; the status is: {node.send('status')}"

        wait_until(accepts_writes, describe, RECOVERY_MAX_SECONDS)
        print(f"the writes resume {time.monotonic() - started:.0f} s after {remedy}")

    def check(self, numbers: list[int]) -> None:
        def work(thread: int) -> None:
            connection = self.connect(thread)
            for number in numbers[thread::READERS]:
                expected = f"ok {self.value_of(number)}" if number in self.stored else ABSENT
                if (reply := connection.send(f"get {key_of(number)}")) != expected:
                    raise Failure(f"a read of {key_of(number)} returns: {reply[:200]}")

        run_threads(READERS, work)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", metavar="PROGRAM", type=lambda path: Path(path).resolve())
    parser.add_argument("--mib", type=int, default=381, help="the size of each volume (default: 381, which is 400 MB)")
    parser.add_argument("--smaller-by", type=int, default=0, metavar="MIB", help="shrink the third volume (try 55)")
    parser.add_argument("--dir", type=Path, default=TARGET, help="a directory for the images (default: target)")

    args = parser.parse_args()
    if not shutil.which(args.program):
        parser.error(f"{args.program} is not an executable file")
    if not 0 <= args.smaller_by < args.mib:
        parser.error("--smaller-by must be at least 0 and less than --mib")
    if os.geteuid() != 0:
        parser.error("mounting the volumes needs root")

    # The mounts disappear with this process, however it ends.
    os.unshare(os.CLONE_NEWNS)
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)

    args.dir.mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix="full-volumes-", dir=args.dir))
    print(f"The nodes' logs stay in {directory}.", file=sys.stderr)

    with contextlib.ExitStack() as cleanup:
        try:
            Run(args, directory, cleanup).run()
        except Failure as failure:
            print(f"FAILED: {failure}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
