"""Runs redis-benchmark against three nodes and against one Redis with `appendfsync always`, in interleaved rounds. A
Redis with two replicas shows what three copies cost on this host, even though no reply waits for the replicas.

Prints the median requests per second, its ratio to that of Redis, and the p99 latency. In cluster mode, redis-benchmark
rounds its elapsed time up to a quarter of a second, so short runs understate the nodes' throughput.
"""

import csv
import itertools
import subprocess
import sys
from contextlib import ExitStack
from statistics import median
from typing import NamedTuple

import servers

VALUE_BYTES = 128
KEYS = 100_000
# For each setup: whether each core has a dedicated port, and additional flags.
SETUPS = {
    "one-port": (False, []),
    "core-ports": (True, []),
    "leases": (True, ["--leases=true"]),
}


class Case(NamedTuple):
    command: str
    connections: int
    pipeline: int


class Result(NamedTuple):
    per_second: float
    p99_ms: float


def measure(port: int, is_cluster: bool, case: Case, requests: int) -> Result:
    # If the last pipeline is not full, redis-benchmark may mistake its own shutdown for a failure.
    requests += -requests % case.pipeline
    flags = f"-h {servers.HOST} -p {port} -c {case.connections} -P {case.pipeline} -n {requests} -r {KEYS} --csv"
    command = ["redis-benchmark", *flags.split(), "-t", case.command, "-d", str(VALUE_BYTES)]
    done = subprocess.run(command + ["--cluster"] * is_cluster, capture_output=True, text=True, timeout=300)
    if done.returncode != 0:
        sys.exit(f"redis-benchmark failed: {done.stderr.strip()}")
    row = next(csv.DictReader(done.stdout.splitlines()[-2:]))
    return Result(float(row["rps"]), float(row["p99_latency_ms"]))


def compare(ports: dict[str, int], case: Case, rounds: int, seconds: float) -> list[str]:
    results: dict[str, list[Result]] = {name: [] for name in ports}
    # The first round warms up and estimates how many requests fill the measurement time.
    requests = dict.fromkeys(ports, min(1000 * case.connections * case.pipeline, 30_000))
    for _, (name, port) in itertools.product(range(1 + rounds), ports.items()):
        results[name].append(measure(port, name in SETUPS, case, requests[name]))
        requests[name] = int(results[name][-1].per_second * seconds)
    medians = [Result(*map(median, zip(*measured[1:], strict=True))) for measured in results.values()]
    return [f"{rate:,.0f} ({rate / medians[0].per_second:.2f}), {p99:.1f} ms" for rate, p99 in medians]


def main() -> None:
    parser = servers.argument_parser(__doc__)
    parser.add_argument("--setups", nargs="+", choices=SETUPS, default=list(SETUPS), help="of the nodes")
    parser.add_argument("--connections", nargs="+", type=int, default=[1, 64, 512], help="in all")
    parser.add_argument("--pipeline", nargs="+", type=int, default=[1, 16], help="requests sent at a time")
    parser.add_argument("--groups", type=int, default=64, help="of the cluster")
    parser.add_argument("--rounds", type=int, default=3, help="of each case")
    parser.add_argument("--seconds", type=float, default=3, help="of each measurement")
    options = parser.parse_args()
    servers.require("redis-benchmark", "run apt-get install redis-tools")
    with ExitStack() as running:
        ports = {"Redis": running.enter_context(servers.redis_server())}
        ports["Redis, two replicas"] = running.enter_context(servers.replicated_redis())
        for name in options.setups:
            core_ports, flags = SETUPS[name]
            flags = [*flags, f"--cores={options.cores}", f"--groups={options.groups}"]
            ports[name] = running.enter_context(servers.cluster(options.binary, flags, core_ports)).ports[0]
        print("|", " | ".join([*Case._fields, *ports]), "|\n|" + "---|" * (len(Case._fields) + len(ports)))
        for case in itertools.starmap(Case, itertools.product(["SET", "GET"], options.connections, options.pipeline)):
            cells = compare(ports, case, options.rounds, options.seconds)
            print("|", " | ".join([*map(str, case), *cells]), "|", flush=True)


if __name__ == "__main__":
    main()
