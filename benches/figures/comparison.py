"""The comparison with other systems, from which the README's headline and the chart are derived."""

from collections.abc import Iterator

from runner import install
from runner.programs import FIXED_GROUPS, OURS, RIVALS, Case, Program, Window

from . import chart, reads, records
from .bench import sample_of
from .host import Host, Step
from .markdown import MISSING, number, ratio, table, with_spread
from .results import Results, Sample

NAMES = {
    OURS: "Raftyard",
    "dragonboat": "dragonboat",
    "openraft": "openraft",
    "etcd": "etcd",
    "nats": "NATS JetStream",
    "redis": "Redis, unreplicated",
}
LIBRARIES = [name for name in NAMES if name not in FIXED_GROUPS]
GROUP_COUNTS = [1000, 48]
CLIENT_COUNTS = [64, 1024]
CHART_CLIENTS = 64


def _case(name: str, groups: int, clients: int) -> str:
    return f"{name} {groups}x{clients}"


def _systems() -> Iterator[tuple[str, int]]:
    """Yields each system with its number of groups. A server has a single log."""
    yield from ((name, groups) for groups in GROUP_COUNTS for name in LIBRARIES)
    yield from ((name, 1) for name in FIXED_GROUPS)


def steps() -> list[Step]:
    """Builds the rivals, unless they are up to date."""
    rivals = {name: install.build_rival(name) for name in RIVALS}

    def step(name: str, groups: int) -> Step:
        def measure(host: Host) -> dict[str, Sample]:
            path, version = rivals.get(name, (host.binaries / OURS, ""))
            # The comparison has the most runs, so its windows are shorter.
            window = Window(warmup_ms=round(host.seconds * 150), duration_ms=round(host.seconds * 750))
            cases = [Case(FIXED_GROUPS.get(name, groups), clients) for clients in CLIENT_COUNTS]
            reports = Program(name, (str(path),), version).measure(cases, window, host.scratch)
            return {
                _case(name, groups, clients): {**sample_of(report), "version": version}
                for clients, report in zip(CLIENT_COUNTS, reports, strict=True)
            }

        return Step(f"{name}, --groups {groups}", measure)

    return [step(name, groups) for name, groups in _systems()]


def full_table(results: Results) -> str:
    few, many = CLIENT_COUNTS

    def row(name: str, groups: int) -> list[str]:
        cells = [NAMES[name], f"{groups:,}"]
        for clients in CLIENT_COUNTS:
            case = _case(name, groups, clients)
            cells += [with_spread(results, case, "rate"), number(results.median(case, "cpu_us"))]
            if clients == few:
                cells += [number(results.median(case, figure), 1e-3) for figure in ("p50_us", "p99_us")]
        return cells

    headings = ["System", "Groups", f"Writes per second, {few} clients", "CPU per write (µs)", "p50 (ms)", "p99 (ms)"]
    headings += [f"Writes per second, {many:,} clients", "CPU per write (µs)"]
    return table(headings, (row(name, groups) for name, groups in _systems()))


def headline(stores: Results, results: Results, read_results: Results | None) -> str:
    """The comparison of real stores comes first. The reads appear only if they share the origin of `results`."""
    without_store = [
        ["Writes", *_headline_row(results, groups, clients, [_case(name, groups, clients) for name in LIBRARIES])]
        for groups in GROUP_COUNTS
        for clients in CLIENT_COUNTS
    ]

    if read_results and read_results.origin == results.origin:
        groups = reads.GROUP_COUNTS[0]
        cases = [reads.case(name, groups) for name in ("store", reads.RIVAL)]
        without_store.append(["Linearizable reads", *_headline_row(read_results, groups, reads.CLIENTS, cases)])

    headings = ["Load", "Groups", "Clients", *(NAMES[name] for name in LIBRARIES), "Speedup over dragonboat"]
    rows = [[*cells, MISSING, speedup] for *cells, speedup in records.headline_rows(stores)]
    rows += [[f"{label}, no store", *cells] for label, *cells in without_store]

    sentences = [
        "Except for p50, the figures are operations per second. Writes have 128 bytes and are durable on three nodes.",
        f"A default `Cluster` on `LsmStore` and dragonboat on Pebble each keep {records.RECORDS:,} records.",
        'In the rows with "no store", the state machines may block but store nothing, and Raftyard uses a `Store`.',
        f"The build is {stores.origin.build}.",
        f"All nodes and clients share {stores.origin.hardware}.",
    ]

    their_origin = results.origin
    if (their_origin.build, their_origin.hardware) != (stores.origin.build, stores.origin.hardware):
        host = "the same host" if their_origin.hardware == stores.origin.hardware else their_origin.hardware
        sentences.append(f'The rows with "no store" are from {their_origin.build}, on {host}.')
    return "\n".join([table(headings, rows), "", *sentences])


def _headline_row(results: Results, groups: int, clients: int, cases: list[str]) -> list[str]:
    """The cases belong to the first of LIBRARIES."""
    rates = [number(results.median(case, "rate")) for case in cases]
    rates += [MISSING] * (len(LIBRARIES) - len(cases))
    relative = ratio(results, cases[0], cases[1], "rate") if len(cases) > 1 else None
    return [f"{groups:,}", f"{clients:,}", *rates, number(relative)]


def draw_chart(results: Results) -> str | None:
    rows = []
    for name, groups in _systems():
        rate, cpu = (results.median(_case(name, groups, CHART_CLIENTS), figure) for figure in ("rate", "cpu_us"))
        if rate and cpu:
            rows.append(chart.Row(NAMES[name], groups, rate, cpu))
    title = f"Durable 128-byte writes from {CHART_CLIENTS} clients"
    subtitle = "Three replicas and the clients share one host and one disk. Raftyard uses a Store."
    return chart.draw(title, subtitle, rows) if rows else None
