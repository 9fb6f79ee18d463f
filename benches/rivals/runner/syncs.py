"""Checks that a rival fsyncs before it replies, by counting and delaying its fsyncs with strace.

With one client, no two writes share an fsync. A majority of nodes must therefore fsync once per write, and no reply may
arrive sooner than a delayed fsync returns.
"""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from .programs import Case, Program, Window

DELAY_MS = 20
CALLS = "fsync,fdatasync"
WINDOW = Window(warmup_ms=0, duration_ms=3000)
# A lagging follower may cover two writes with one fsync, while the other follower completes the majority.
SYNCS_PER_WRITE_MIN = 0.9


def check(rivals: Sequence[Program], scratch: Path) -> bool:
    """Prints a line for each rival, and returns whether all passed."""
    print(f"One client; every sync is delayed by {DELAY_MS} ms. Counts include the start.")
    print(f"{'':<12}{'writes':>7}{'syncs by node':>18}{'fastest, ms':>14}{'p50, ms':>10}")
    verdicts = [_check_one(rival, scratch) for rival in rivals]
    return all(verdicts)


def _check_one(rival: Program, scratch: Path) -> bool:
    trace = scratch / "trace"
    strace = ["strace", "--follow-forks", "--seccomp-bpf", "--decode-fds=path", f"--output={trace}"]
    strace += [f"--trace={CALLS}", f"--inject={CALLS}:delay_exit={DELAY_MS}ms"]
    [report] = replace(rival, command=(*strace, *rival.command)).measure_rival([Case(1, 1)], WINDOW, scratch)

    syncs = Counter(re.findall(r"sync\(\d+<[^>]*/node(\d)/", trace.read_text()))
    writes = report["acknowledged_in_all"]
    fastest_ms, p50_ms = (report["latency_us"][key] / 1000 for key in ("min", "p50"))
    majority = 1 if rival.name == "redis" else 2
    syncing_nodes = sum(count >= writes * SYNCS_PER_WRITE_MIN for count in syncs.values())
    passed = bool(syncing_nodes >= majority and fastest_ms >= DELAY_MS)
    counts = " ".join(str(syncs[node]) for node in sorted(syncs))
    verdict = "ok" if passed else "FAILED"
    print(f"{rival.name:<12}{writes:>7}{counts:>18}{fastest_ms:>14.1f}{p50_ms:>10.1f}  {verdict}", flush=True)
    return passed
