"""Runs client libraries against three nodes while the nodes are killed, paused and restarted.

Fails if an acknowledged write is lost, a read is stale, a lock has two holders, a transaction is partly applied, or a
library does not recover automatically.
"""

import re
import signal
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import servers
from library import DRIVERS, Library, Refused
from servers import NODES, Cluster
from workload import SPREAD, Lock, Violation, Workload

# Longer than an election takes.
PAUSE_S = 4


def inject_faults(cluster: Cluster, first: int, recover: Callable[[str], None]) -> None:
    killed, paused = first % len(NODES), (first + 1) % len(NODES)
    cluster.stop(killed, signal.SIGKILL)
    recover(f"node {killed + 1} is killed")
    cluster.start(killed)
    cluster.wait_until_served()
    # A node that has failed repeatedly regains its share of the leaders only after several minutes.
    if first == 0:
        cluster.wait_until_even()
    cluster.processes[paused].send_signal(signal.SIGSTOP)
    time.sleep(PAUSE_S)
    cluster.processes[paused].send_signal(signal.SIGCONT)
    recover(f"node {paused + 1} was paused")
    for node in NODES:
        cluster.stop(node, signal.SIGTERM)
        cluster.start(node)
        cluster.wait_until_served()
        recover(f"node {node + 1} was restarted")


def run_under_faults(cluster: Cluster, workloads: list[Workload], rounds: int) -> None:
    def have_recovered() -> bool:
        for future in running:
            if future.done():
                future.result()
        return all(workload.clean_rounds > SPREAD for workload in workloads)

    def recover(event: str) -> None:
        began = time.monotonic()
        for workload in workloads:
            workload.clean_rounds = 0
        servers.wait_until(f"all libraries work after {event}", have_recovered)
        print(f"{event}: all libraries work after {time.monotonic() - began:.1f} s", flush=True)

    stop = threading.Event()
    with ThreadPoolExecutor(len(workloads)) as threads:
        running = [threads.submit(workload.run, stop) for workload in workloads]
        try:
            for first in range(rounds):
                inject_faults(cluster, first, recover)
        finally:
            stop.set()
    for future in running:
        future.result()


def replica_readers(cluster: Cluster) -> set[str]:
    """Returns the connections that just read from a node's main port while the per-core ports act as masters."""
    lists = "".join(cluster.ask(node, "CLIENT LIST") for node in NODES)
    readers = re.findall(r" addr=(\S+) laddr=\S+:(\d+) .* flags=r .* cmd=get ", lists)
    return {address for address, port in readers if cluster.core_ports and int(port) in cluster.ports}


def report(workloads: list[Workload]) -> None:
    for workload in workloads:
        errors = workload.errors
        print(f"{workload.name:14}{workload.writes:7} writes{workload.locks:6} locks{errors.total():6} errors")
        for error, count in errors.most_common(4):
            print(f"{count:21} x {error:.150}")


def run(cluster: Cluster, names: list[str], rounds: int) -> None:
    with ExitStack() as stack:
        lock = Lock()
        workloads = [Workload(stack.enter_context(closing(Library(name, cluster))), lock) for name in names]
        for workload in workloads:
            before = replica_readers(cluster)
            workload.run_calm()
            readers = len(replica_readers(cluster) - before)
            if cluster.core_ports and not readers and workload.name != "redis-cli":
                raise Violation(f"{workload.name} reads from no replica")
            print(f"{workload.name} works, and reads from replicas over {readers} connections", flush=True)
        stack.callback(report, workloads)
        run_under_faults(cluster, workloads, rounds)
        for workload in workloads:
            servers.wait_until(f"{workload.name} reads what it wrote", workload.verify)


def main() -> None:
    setups = ["one-port", "core-ports"]
    parser = servers.argument_parser(__doc__)
    parser.add_argument("--libraries", nargs="+", choices=DRIVERS, default=list(DRIVERS), help="to run")
    parser.add_argument("--setups", nargs="+", choices=setups, default=setups, help="of the nodes")
    parser.add_argument("--rounds", type=int, default=1, help="of a kill, a pause and a rolling restart")
    options = parser.parse_args()
    for setup in options.setups:
        print(f"== {setup}", flush=True)
        with servers.cluster(options.binary, [f"--cores={options.cores}"], setup == "core-ports", "secret") as cluster:
            run(cluster, options.libraries, options.rounds)
    print("every acknowledged write is there, and no read went back")


if __name__ == "__main__":
    try:
        main()
    except (Violation, Refused, OSError) as failure:
        sys.exit(f"failed: {failure}")
