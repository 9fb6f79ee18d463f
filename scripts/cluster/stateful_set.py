#!/usr/bin/env python3
"""Scales and restarts the StatefulSet of the ranges example, with a network namespace for each pod.

Usage: scripts/cluster/stateful_set.py RANGES    (needs root and iproute2)

The pods get the arguments and the probes of examples/kubernetes/ranges.yaml, and a new IP address at each start. The
script runs in private network, mount and process namespaces, in which only a file resolves names.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

from example_nodes import TARGET, Connection, Failure, wait_until

MANIFEST = (TARGET.parent / "examples/kubernetes/ranges.yaml").read_text()
ARGUMENTS = re.findall(r"^ +- (--\S+)$", MANIFEST, re.M)
PROBES = dict(re.findall(r"(\w+)Probe: \{ httpGet: \{ path: (\S+),", MANIFEST))
TOKEN = "0123456789abcdef0123"
KEYS = "abcdef"
# A pod that must not become ready is watched for this long.
WATCH_SECONDS = 4


def run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def address(pod: int) -> str:
    return f"ranges-{pod}.ranges:7000"


class StatefulSet:
    """Plays the parts of Kubernetes: the controller, the kubelet and the headless service."""

    def __init__(self, program: Path) -> None:
        self.program = program
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.ips: dict[int, str] = {}
        self.starts = 0
        self.checks = 0

        Path("token").write_text(TOKEN)
        Path("hosts").touch()
        Path("nsswitch.conf").write_text("hosts: files\n")
        run("mount --bind hosts /etc/hosts")
        run("mount --bind nsswitch.conf /etc/nsswitch.conf")
        run("mount -t tmpfs none /run")

        run("ip link add switch address 02:00:00:00:00:01 type bridge")
        run("ip address add 10.0.0.254/24 dev switch")
        run("ip link set switch up")

    def publish(self) -> None:
        Path("hosts").write_text("".join(f"{ip} ranges-{pod}.ranges\n" for pod, ip in self.ips.items()))

    def start(self, pod: int, *flags: str, is_published: bool = True) -> None:
        self.starts += 1
        namespace = f"pod{self.starts}"
        self.ips[pod] = f"10.0.0.{self.starts}"

        run(f"ip netns add {namespace}")
        run(f"ip link add {namespace} type veth peer name eth0 netns {namespace}")
        run(f"ip link set {namespace} master switch up")
        run(f"ip -n {namespace} address add {self.ips[pod]}/24 dev eth0")
        run(f"ip -n {namespace} link set eth0 up")
        run(f"ip -n {namespace} link set lo up")
        if is_published:
            self.publish()

        arguments = [word.replace("=/data/", f"=volume{pod}/").replace("=/secret/", "=") for word in ARGUMENTS]
        command = ["nsenter", f"--net=/run/netns/{namespace}", str(self.program), "node", *arguments, *flags]
        with Path(f"log{pod}").open("ab") as log:
            self.processes[pod] = subprocess.Popen(command, stdout=log, stderr=log)
        wait_until(lambda: self.probe(pod, "startup") == "ok", lambda: f"pod {pod} does not start")

    def stop(self, pod: int) -> None:
        process = self.processes.pop(pod)
        process.terminate()
        if process.wait(60) != 0:
            raise Failure(f"pod {pod} has exited with code {process.returncode}")
        del self.ips[pod]

    def request(self, pod: int, path: str, body: str | None = None) -> str:
        request = urllib.request.Request(f"http://{self.ips[pod]}:7200{path}")
        if body:
            request.data = body.encode()
            request.add_header("Authorization", f"Bearer {TOKEN}")

        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with direct.open(request, timeout=90 if body else 2) as response:
                return str(response.read().decode().strip())
        except urllib.error.HTTPError as error:
            return error.read().decode().strip()
        except OSError as error:
            return json.dumps({"ok": False, "message": str(error)})

    def probe(self, pod: int, kind: str) -> str:
        return self.request(pod, PROBES[kind])

    def command(self, line: str, *, succeeds: bool = True) -> str:
        reply = json.loads(self.request(1, "/command", f"--json {line}"))
        if reply["ok"] != succeeds:
            raise Failure(f"{line}: {reply['message']}")
        return str(reply["message"])

    def settle(self) -> None:
        wait_until(
            lambda: json.loads(self.request(1, "/command", "--json settled"))["ok"],
            lambda: self.request(1, "/command", "status"),
        )

    def wait_until_ready(self, pod: int) -> None:
        wait_until(lambda: self.probe(pod, "readiness") == "ok", lambda: f"pod {pod}: {self.probe(pod, 'readiness')}")

    def expect_unready(self, pod: int, reason: str) -> None:
        deadline = time.monotonic() + WATCH_SECONDS

        def has_stayed_unready() -> bool:
            readiness = self.probe(pod, "readiness")
            if readiness == "ok" or self.probe(pod, "liveness") != "ok":
                raise Failure(f"pod {pod} must be live but not ready")
            return reason in readiness and time.monotonic() > deadline

        wait_until(has_stayed_unready, lambda: f"pod {pod}: {self.probe(pod, 'readiness')}")

    def send(self, pod: int, request: str, reply: str) -> None:
        expect(Connection(7100, host=self.ips[pod]).send(request), reply)

    def create(self) -> None:
        self.command("create " + " ".join(f"{pod} {address(pod)}" for pod in (1, 2, 3)))
        self.settle()

        for key in KEYS:
            self.send(1, f"put {key} first", "ok")
        self.send(1, "split d", "ok")

    def remove(self, node: int) -> None:
        self.command(f"remove {node}")
        self.settle()

    def check(self, title: str) -> None:
        """Every pod must become ready, and must then serve the first attempt of each request."""
        self.checks += 1

        for pod in self.processes:
            self.wait_until_ready(pod)
            self.send(pod, f"put z {self.checks}", "ok")
            for key in KEYS:
                self.send(pod, f"get {key}", "ok first")

        self.settle()
        print(f"ok: {title}", flush=True)


def expect(text: str, part: str) -> None:
    if part not in text:
        raise Failure(f"expected '{part}' in '{text}'")


def scale(pods: StatefulSet) -> None:
    for pod in (1, 2, 3):
        pods.start(pod)
    pods.expect_unready(3, "has no id")
    pods.create()
    pods.check("empty pods wait for create")

    pods.start(4)
    pods.expect_unready(4, "has no id")
    pods.stop(4)
    pods.start(4)
    expect(pods.command(f"add {address(4)}"), "has the id 4")
    pods.check("a new pod waits for add")

    pods.stop(4)
    pods.start(4)
    pods.check("a pod that was scaled away without remove returns")

    pods.remove(4)
    pods.stop(4)
    pods.start(4)
    pods.expect_unready(4, "delete its PersistentVolumeClaim")
    expect(Path("log4").read_text(), "delete its PersistentVolumeClaim")
    expect(pods.command(f"add {address(4)}", succeeds=False), "removed node 4")

    pods.stop(4)
    shutil.rmtree("volume4")
    pods.start(4)
    expect(pods.command(f"add {address(4)}"), "has the id 5")
    pods.check("a removed pod returns with an empty volume")

    pods.stop(2)
    shutil.rmtree("volume2")
    pods.start(2)
    pods.expect_unready(2, "has no id")
    expect(pods.command(f"add {address(2)}"), "has the id 6; the silent node 2")
    pods.remove(2)
    pods.check("a pod that has lost its volume is replaced")

    for pod in list(pods.processes):
        pods.stop(pod)
    for pod in (1, 2, 3, 4):
        pods.start(pod)
        pods.wait_until_ready(pod)
    pods.check("a stopped cluster starts in order")


def update(pods: StatefulSet) -> None:
    for pod in list(pods.processes):
        pods.stop(pod)
        shutil.rmtree(f"volume{pod}")

    for pod in (1, 2, 3):
        pods.start(pod, f"--id={pod}")
    pods.create()

    for pod in (3, 2, 1):
        pods.stop(pod)
        pods.send(pod % 3 + 1, f"put y {pod}", "ok")
        pods.start(pod)
        pods.wait_until_ready(pod)
    pods.check("a rolling update keeps the ids that came from the ordinals")

    pods.stop(3)
    pods.start(3, is_published=False)
    pods.expect_unready(3, "does not reply")
    pods.publish()
    pods.check("a pod is not ready while its name has its old address")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    program = Path(sys.argv[1]).resolve()

    if "STATEFUL_SET_ISOLATED" not in os.environ:
        isolation = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
        environment = {**os.environ, "STATEFUL_SET_ISOLATED": "1", "NO_COLOR": "1"}
        os.execvpe("unshare", [*isolation, sys.executable, *sys.argv], environment)

    TARGET.mkdir(exist_ok=True)
    directory = tempfile.mkdtemp(prefix="stateful-set.", dir=TARGET)
    os.chdir(directory)

    pods = StatefulSet(program)
    try:
        scale(pods)
        update(pods)
    except Failure as failure:
        sys.exit(f"{failure}; the logs are in {directory}")

    for pod in list(pods.processes):
        pods.stop(pod)
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
