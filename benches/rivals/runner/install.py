"""Builds the programs and unpacks their servers under target/. Nothing is installed into the system."""

import os
import tempfile
from pathlib import Path

from .processes import RunError, run

SOURCES = Path(__file__).resolve().parents[1]
REPOSITORY = SOURCES.parents[1]
TARGET = REPOSITORY / "target" / "rivals"
SERVERS = TARGET / "servers"
UNPACKED = TARGET / "debian"
STORE_BENCH = "store_bench"

NATS_SERVER = "github.com/nats-io/nats-server/v2@v2.15.3"
SERVER_OF_RIVAL = {"etcd": "etcd", "nats": "nats-server", "redis": "redis-server"}
DEBIAN_PACKAGES = {
    "etcd": ["etcd-server"],
    "redis-server": ["redis-server", "redis-tools", "libatomic1", "libjemalloc2", "liblzf1"],
}


def build_raftyard() -> Path:
    flags = ["--release", "--locked", "--no-default-features", "--features", "cli", "--target-dir", "target"]
    run(["cargo", "build", "--bin", "raftyard", *flags], REPOSITORY, os.environ)
    return REPOSITORY / "target" / "release" / "raftyard"


def build_store_bench(target: Path = REPOSITORY / "target") -> Path:
    """Builds the program that measures a `Cluster` on `LsmStore` with the system's allocator."""
    flags: list[str | Path] = ["--release", "--locked", "--package", "raftyard-lsm", "--target-dir", target]
    run(["cargo", "build", "--example", STORE_BENCH, *flags], REPOSITORY, os.environ)
    return target / "release" / "examples" / STORE_BENCH


def build_rival(name: str) -> tuple[Path, str]:
    """Returns the rival's binary and the version of the system that it measures."""
    TARGET.mkdir(parents=True, exist_ok=True)
    if name == "openraft":
        # A profile that was chosen to build Raftyard sooner must not slow its rival.
        env = {key: value for key, value in os.environ.items() if not key.startswith(("CARGO_PROFILE", "CARGO_INCR"))}
        run(["cargo", "build", "--release", "--locked", "--target-dir", TARGET / "cargo"], SOURCES / name, env)
        package = run(["cargo", "pkgid", "openraft"], SOURCES / name, os.environ)
        return TARGET / "cargo" / "release" / "rival-openraft", package.strip().rpartition("@")[2]
    program = TARGET / "bin" / name
    _go("build", "-o", program, f"./{name}")
    if name == "dragonboat":
        return program, _go("list", "-m", "-f", "{{.Version}}", "github.com/lni/dragonboat/v4").strip()
    server = SERVER_OF_RIVAL[name]
    if not (SERVERS / server).exists():
        _install_server(server)
    return program, run([server, "--version"], TARGET, environment()).splitlines()[0]


def environment() -> dict[str, str]:
    """Returns a minimal environment, so that stray ETCD_*, RAFTYARD_* or proxy variables cannot affect a run."""
    variables = {"PATH": f"{SERVERS}:{os.environ.get('PATH', os.defpath)}"}
    if libraries := ":".join(map(str, UNPACKED.glob("usr/lib/*-linux-*"))):
        variables["LD_LIBRARY_PATH"] = libraries
    return variables


def _go(*arguments: str | Path) -> str:
    return run(["go", *arguments], SOURCES, {**os.environ, "CGO_ENABLED": "0", "GOBIN": str(SERVERS)})


def _install_server(server: str) -> None:
    SERVERS.mkdir(parents=True, exist_ok=True)
    if server == "nats-server":
        _go("install", NATS_SERVER)
        return
    # Only unpack the packages, because their install scripts would start the service.
    with tempfile.TemporaryDirectory(dir=TARGET) as downloads:
        try:
            run(["apt-get", "download", *DEBIAN_PACKAGES[server]], Path(downloads), os.environ)
        except RunError as error:
            raise RunError(f"{error}\nRun `apt-get update`, or link your own {server} into {SERVERS}.") from error
        for package in Path(downloads).glob("*.deb"):
            run(["dpkg-deb", "--extract", package, UNPACKED], TARGET, os.environ)
    (SERVERS / server).unlink(missing_ok=True)
    (SERVERS / server).symlink_to(os.path.relpath(UNPACKED / "usr" / "bin" / server, SERVERS))
