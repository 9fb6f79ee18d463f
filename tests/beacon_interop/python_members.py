"""Checks that an independent Python implementation of the documented messages can take part in a live cluster.

Usage: python_members.py RAFTYARD
RAFTYARD is the path of the binary. `scripts/server/beacon.sh python` builds it and installs the dependencies.

Members 1 to 3 are `raftyard beacon` processes. This script acts as members 4 and 5, which reply to requests and send
requests that no Raftyard member would send. Every response is compared with docs/beacon.md.
"""

import concurrent.futures
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import time

import grpc
from grpc_tools import protoc

# This omits Raftyard's extensions, which a foreign member does not know.
PROTO = """
syntax = "proto3";
package %s;
service Raft {
  rpc heartbeat(hBeat) returns (hBeatReturn);
  rpc requestVote(reqVote) returns (reqVoteReturn);
}
message hBeat { int32 term = 1; string leaderId = 2; int32 version = 4; bytes config = 5; }
message hBeatReturn { int32 term = 1; bool success = 2; }
message reqVote {
  int32 term = 1; string candidateId = 2; string url = 3; string lastLeaderId = 4;
  int32 lastVersion = 5; int32 lastTerm = 6; int64 timestamp = 7;
}
message reqVoteReturn { int32 term = 1; bool voteGranted = 2; }
"""

# Long enough that no member starts an election between two calls from this script.
ELECTION_TIMEOUT_MS = (4000, 5000)
# This deadline only determines when a hung run fails.
WITHIN_SECONDS = 60


def generate(package):
    folder = pathlib.Path(tempfile.mkdtemp())
    (folder / f"{package}.proto").write_text(PROTO % package)
    arguments = ["protoc", f"-I{folder}", f"--python_out={folder}", f"--grpc_python_out={folder}"]
    if protoc.main([*arguments, f"{package}.proto"]) != 0:
        sys.exit("protoc refused the messages")
    sys.path.insert(0, str(folder))
    return __import__(f"{package}_pb2"), __import__(f"{package}_pb2_grpc")


raft, raft_grpc = generate("raft")
rafts, rafts_grpc = generate("rafts")


class Foreign(raft_grpc.RaftServicer):
    """Follows any leader and never grants a vote."""

    def heartbeat(self, beat, _):
        return raft.hBeatReturn(term=max(beat.term, 0), success=beat.term >= 0)

    def requestVote(self, _request, _):
        return raft.reqVoteReturn(term=0, voteGranted=False)


def start_foreign():
    server = grpc.server(concurrent.futures.ThreadPoolExecutor(8))
    raft_grpc.add_RaftServicer_to_server(Foreign(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    return server, f"127.0.0.1:{port}"


def free_addresses(count):
    """Returns free addresses below the ephemeral range, where no outgoing connection can take them."""
    addresses = []
    for port in range(10_000 + os.getpid() % 1_000, 12_000):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        addresses.append(f"127.0.0.1:{port}")
        if len(addresses) == count:
            return addresses
    raise OSError(f"cannot find {count} free ports")


def start_members(program, addresses, foreign, home):
    cluster = ",".join(f"{place}={address}" for place, address in enumerate(addresses + foreign, 1))
    low, high = ELECTION_TIMEOUT_MS
    for place, address in enumerate(addresses, 1):
        environment = os.environ | {
            "BROKER_ID": str(place),
            "NODE_ADDRESS": address,
            "CLUSTER": cluster,
            "RAFTYARD_BEACON_ELECTION_TIMEOUT_MIN_MS": str(low),
            "RAFTYARD_BEACON_ELECTION_TIMEOUT_MAX_MS": str(high),
        }
        yield subprocess.Popen([program, "beacon"], cwd=home, env=environment, stdout=subprocess.DEVNULL)


def says(program, address, words):
    asked = subprocess.run([program, "beacon", "status", "--url", address], capture_output=True, text=True, check=False)
    return words in asked.stdout


class Checks:
    def __init__(self):
        self.passed = 0

    def equal(self, what, answer, expected):
        if answer != expected:
            sys.exit(f"{what}: {answer}, expected {expected}")
        self.passed += 1
        print(f"ok  {what}: {answer}")


def run(program, addresses):
    checks = Checks()
    channels = [grpc.insecure_channel(address) for address in addresses]
    members = [raft_grpc.RaftStub(channel) for channel in channels]

    def beat(member, **fields):
        try:
            answer = members[member].heartbeat(raft.hBeat(**fields), timeout=WITHIN_SECONDS)
            return answer.term, answer.success
        except grpc.RpcError as error:
            return error.code()

    def vote(member, **fields):
        answer = members[member].requestVote(raft.reqVote(**fields), timeout=WITHIN_SECONDS)
        return answer.term, answer.voteGranted

    def everybody():
        return [beat(member, term=-1) for member in range(3)]

    term, _ = beat(0, term=-1)
    checks.equal("a question is answered with the term", everybody(), [(term, False)] * 3)
    twin = rafts_grpc.RaftStub(channels[0]).heartbeat(rafts.hBeat(term=-1), timeout=WITHIN_SECONDS)
    checks.equal("also by the twin's name", (twin.term, twin.success), (term, False))

    high = {"lastTerm": term + 100, "lastVersion": 0}
    checks.equal("an unknown candidate", vote(0, term=term + 9, candidateId="9", **high), (term, False))
    checks.equal("an empty vote", vote(0), (term, False))
    checks.equal("a negative term", vote(0, term=-7, candidateId="4", **high), (term, False))
    checks.equal("the last term there is", vote(0, term=2**31 - 1, candidateId="4", **high), (term, False))
    checks.equal("member 2 without its directory", vote(0, term=term + 9, candidateId="2", **high), (term, False))
    refused = grpc.StatusCode.INVALID_ARGUMENT
    checks.equal("a heartbeat of a stranger", beat(0, term=term + 9, leaderId="9", config=b"a: 1"), refused)
    checks.equal("a heartbeat of nobody", beat(0, term=term + 9, config=b"a: 1"), refused)
    too_large = grpc.StatusCode.OUT_OF_RANGE
    checks.equal("10 MiB", beat(0, term=term + 9, leaderId="4", config=b"x" * (10 << 20)), too_large)
    call = channels[0].unary_unary("/raft.Raft/requestVote", lambda _: b"\xff" * 50, raft.reqVoteReturn.FromString)
    checks.equal("a vote that is no message", call(None, timeout=WITHIN_SECONDS).voteGranted, False)
    call = channels[0].unary_unary("/raft.Raft/RequestVote", lambda _: b"", lambda answer: answer)
    try:
        checks.equal("an upper-case method", call(None, timeout=WITHIN_SECONDS), None)
    except grpc.RpcError as error:
        checks.equal("an upper-case method", error.code(), grpc.StatusCode.UNIMPLEMENTED)
    checks.equal("and nothing has changed", everybody(), [(term, False)] * 3)

    # From here on, members 4 and 5 disrupt the cluster. They use terms that the cluster cannot reach during the test.
    term += 100
    checks.equal("a vote", vote(0, term=term, candidateId="4", timestamp=5, **high), (term, True))
    checks.equal("a second one of the term", vote(0, term=term, candidateId="5", timestamp=1, **high), (term, False))
    checks.equal("the first one again", vote(0, term=term, candidateId="4", timestamp=9, **high), (term, True))
    checks.equal("a lower term", vote(0, term=term - 1, candidateId="5", **high), (term, False))
    checks.equal("an old configuration", vote(0, term=term + 1, candidateId="5"), (term + 1, False))
    term += 100
    checks.equal("a leader", beat(0, term=term, leaderId="4", version=3, config=b"color: red\n"), (term, True))
    checks.equal("a second one of the term", beat(0, term=term, leaderId="5", version=4, config=b"x: 1"), (term, False))
    checks.equal(
        "one whose term is over", beat(0, term=term - 1, leaderId="4", version=9, config=b"x: 1"), (term, False)
    )
    checks.equal("an empty configuration", beat(0, term=term, leaderId="4", version=5), (term, True))
    kept = says(program, addresses[0], f"configuration  term {term} version 3, 11 bytes")
    checks.equal("the first leader's configuration counts", kept, True)
    return checks.passed


def main(program):
    servers, foreign = zip(*[start_foreign() for _ in range(2)], strict=True)
    addresses = free_addresses(3)
    with tempfile.TemporaryDirectory() as home:
        processes = list(start_members(program, addresses, list(foreign), home))
        try:
            deadline = time.monotonic() + WITHIN_SECONDS
            while not all(says(program, address, " at 127.0.0.1:") for address in addresses):
                if time.monotonic() > deadline:
                    sys.exit("no leader was elected")
                time.sleep(0.1)
            passed = run(program, addresses)
        finally:
            for process in processes:
                process.terminate()
            for process in processes:
                process.wait()
            for server in servers:
                server.stop(None)
    print(f"{passed} passed, 0 failed")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(os.path.abspath(sys.argv[1]))
