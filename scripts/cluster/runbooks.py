#!/usr/bin/env python3
"""Runs the commands in the runbooks of a Cluster against the processes of an example.

PROGRAM is the ranges example, or the C++ or the Go example. Every `sh` block of a page runs in bash, in a directory
that has the nodes' directories node1, node2 and so on. The commands reach the node with the lowest id through HTTPS.

A comment `<!-- runbook: ACTION; ACTION -->` stands for the steps that are not commands:

  cluster N, empty N      Start again with N nodes, as a cluster with data or as empty nodes.
  start N                 Start a node. `start N at M` takes the address of node M, and `from M` also its directory.
  stop N.., kill N..      Send SIGTERM or SIGKILL.
  ignore-space            Let a new cluster place replicas even if this host's disk is almost full.
  replicas N              Change the number of replicas, and wait until the cluster is settled.
  data                    Check that all keys have their values.
  prints TEXT, logs TEXT  Check the output of the last block, or the logs of the nodes.
  fails, skip REASON      The next block must exit with code 1, or does not run.
"""

import argparse
import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path

from example_nodes import TARGET, WAIT_MAX_SECONDS, Failure, Node, is_ok, reserve_port, wait_until
from tls_proxy import TlsProxy

RUNBOOKS = TARGET.parent / "docs" / "runbooks"
STEP = re.compile(r"<!-- runbook: (?P<actions>.*?) -->|^ *```sh\n(?P<block>.*?)^ *```$", re.M | re.S)
NODE_IDS = range(1, 20)
# Each key gets a partition. The large value needs several requests of a restore.
DATA = {"a": "apple", "g": "grape" * 120_000, "p": "pear", "t": "tomato"}


class Deployment:
    """The nodes of the current cluster."""

    def __init__(self, program: Path, directory: Path, cleanup: contextlib.ExitStack) -> None:
        self.directory = directory
        self.nodes = {number: Node(program, number, directory / f"node{number}", cleanup) for number in NODE_IDS}
        self.admin_ports = {number: reserve_port(cleanup) for number in NODE_IDS}
        self.addresses = {number: node.address for number, node in self.nodes.items()}
        self.seeds: list[str] = []

    def running(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.process]

    def admin_port(self) -> int:
        return self.admin_ports[self.running()[0].id]

    def start_empty(self, count: int) -> None:
        retired = Path(tempfile.mkdtemp(dir=self.directory))
        for node in self.nodes.values():
            node.kill()
            node.address = self.addresses[node.id]
            node.directory = self.directory / f"node{node.id}"
        for path in self.directory.glob("node*"):
            path.rename(retired / path.name)

        self.seeds = [self.addresses[number] for number in NODE_IDS[:count]]
        for number in NODE_IDS[:count]:
            self.start(number)

    def start(self, number: int) -> None:
        admin = f"127.0.0.1:{self.admin_ports[number]}"
        token = str(self.directory / "token")
        self.nodes[number].start("--admin", admin, "--token-file", token, "--join", ",".join(self.seeds))

    def start_in_place(self, number: int, old: int, keeps_data: bool) -> None:
        self.nodes[number].address = self.nodes[old].address
        if keeps_data:
            self.nodes[number].directory = self.nodes[old].directory
        self.start(number)

    def fill(self) -> None:
        for key in list(DATA)[1:]:
            self.request(f"split {key}")
        for key, value in DATA.items():
            self.request(f"put {key} {value}")

    def check_data(self) -> None:
        for key, value in DATA.items():
            if self.request(f"get {key}") != f"ok {value}":
                raise Failure(f"the key {key} has another value")

    def request(self, line: str) -> str:
        reply = self.running()[0].send(line)
        if not is_ok(reply):
            raise Failure(f"{line[:20]}: {reply}")
        return reply

    def logs(self) -> dict[int, str]:
        return {node.id: node.log() for node in self.nodes.values() if node.output.exists()}


class Operator:
    """Follows one page."""

    def __init__(self, raftyard: Path, program: Path, cleanup: contextlib.ExitStack) -> None:
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="runbooks", dir=TARGET)))
        self.deployment = Deployment(program, self.directory, cleanup)
        self.output = ""
        self.expected_code: int | None = 0

        (self.directory / "token").write_text(os.urandom(16).hex())
        (self.directory / "raftyard").symlink_to(raftyard)
        self.variables = {
            "PATH": f"{self.directory}:{os.environ['PATH']}",
            "PROGRAM": str(program),
            "RAFTYARD_TOKEN_FILE": "token",
            "RAFTYARD_YES": "0",
            "SSL_CERT_FILE": "certs/ca.crt",
        }

        self.shell("raftyard certs --nodes 1")
        proxy = TlsProxy(self.directory / "certs" / "node-1", self.deployment.admin_port)
        self.variables["ADMIN"] = f"https://127.0.0.1:{proxy.port}"

    def follow(self, page: Path) -> None:
        text = page.read_text()

        for step in STEP.finditer(text):
            line = text.count("\n", 0, step.start()) + 1
            source = textwrap.dedent(step["block"] or step["actions"])
            print(f"{time.strftime('%T')} {page.name}:{line}: {source.splitlines()[0]}", flush=True)

            if step["block"]:
                self.run_block(source)
            else:
                for action in source.split(";"):
                    self.act(action.split())

            for node in self.deployment.running():
                node.check_running()

    def run_block(self, script: str) -> None:
        if self.expected_code is not None:
            if "$PARTITION" in script:
                self.variables["PARTITION"] = self.first_partition()
            self.output = self.shell(script, self.expected_code)

        self.expected_code = 0

    def first_partition(self) -> str:
        # While the catalog elects a leader, the command may fail, but its last known state still has the ids.
        listing = self.shell("raftyard partitions $ADMIN list || (($? == 1))")

        found = re.search(r"^\d+", listing, re.M)
        if not found:
            raise Failure(f"the list has no partition:\n{listing}")
        return found.group()

    def act(self, words: list[str]) -> None:
        deployment = self.deployment

        match words:
            case ["cluster", count]:
                self.create_cluster(int(count))
            case ["empty", count]:
                deployment.start_empty(int(count))
            case ["start", number]:
                deployment.start(int(number))
            case ["start", number, "at" | "from" as place, old]:
                deployment.start_in_place(int(number), int(old), place == "from")
            case ["stop", *numbers]:
                for number in numbers:
                    deployment.nodes[int(number)].shut_down()
            case ["kill", *numbers]:
                for number in numbers:
                    deployment.nodes[int(number)].kill()
            case ["ignore-space"]:
                self.ignore_space()
            case ["replicas", count]:
                self.shell(f"raftyard partitions $ADMIN replicas {count} --yes --wait")
            case ["data"]:
                deployment.check_data()
            case ["prints", *text]:
                if " ".join(text) not in self.output:
                    raise Failure(f"the output lacks that text:\n{self.output}")
            case ["logs", *text]:
                wait_until(lambda: " ".join(text) in "".join(deployment.logs().values()), lambda: "no log has that")
            case ["fails"]:
                self.expected_code = 1
            case ["skip", _, *_]:
                self.expected_code = None
            case _:
                raise Failure(f"{' '.join(words)!r} is not an action; --help lists them")

    def create_cluster(self, count: int) -> None:
        self.deployment.start_empty(count)
        nodes = " ".join(f"{node.id} {node.address}" for node in self.deployment.running())
        self.shell(f"raftyard partitions $ADMIN create {nodes} --wait")
        self.ignore_space()

        self.deployment.fill()
        self.shell("raftyard partitions $ADMIN settled --wait")

    def ignore_space(self) -> None:
        self.shell("raftyard partitions $ADMIN set fill_percent_max 100")

    def shell(self, script: str, expected_code: int = 0) -> str:
        addresses = {f"ADDRESS_{node.id}": node.address for node in self.deployment.nodes.values()}
        process = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self.directory,
            env=os.environ | self.variables | addresses,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=WAIT_MAX_SECONDS)
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)

        output, _ = process.communicate()
        if process.returncode != expected_code:
            raise Failure(f"these commands have exited with code {process.returncode}:\n{script}\n{output}")
        return output


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("raftyard", type=Path, metavar="RAFTYARD")
    parser.add_argument("program", type=Path, metavar="PROGRAM")
    parser.add_argument("pages", type=Path, metavar="PAGE", nargs="*", help="default: all that use the command")
    arguments = parser.parse_args()

    for path in [arguments.raftyard, arguments.program, *arguments.pages]:
        if not path.is_file():
            parser.error(f"{path} does not exist")

    pages = [page for page in sorted(RUNBOOKS.glob("*.md")) if "raftyard partitions $ADMIN" in page.read_text()]
    if not pages:
        sys.exit(f"error: no page in {RUNBOOKS} has a command")

    TARGET.mkdir(exist_ok=True)
    for page in arguments.pages or pages:
        with contextlib.ExitStack() as cleanup:
            operator = Operator(arguments.raftyard.resolve(), arguments.program.resolve(), cleanup)
            try:
                operator.follow(page)
            except Failure as failure:
                for number, log in operator.deployment.logs().items():
                    print(f"The end of the log of node {number}:", *log.splitlines()[-15:], sep="\n  ")
                sys.exit(f"error: {failure}")

    print("all commands have passed")


if __name__ == "__main__":
    main()
