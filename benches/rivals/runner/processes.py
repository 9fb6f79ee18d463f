"""Child processes that never outlive the call that started them, even if the call fails or is interrupted."""

import contextlib
import ctypes
import os
import signal
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
PR_SET_CHILD_SUBREAPER = 36
ERROR_LINES_MAX = 15
CLEANUP_TIMEOUT_S = 30


class RunError(Exception):
    """A program is missing, failed or timed out. The message is shown to the user."""


def supervise() -> None:
    """Turns each stop signal into KeyboardInterrupt, and adopts orphans so that `run` can wait for them."""

    def interrupt(*_: object) -> None:
        # A second Ctrl-C must not interrupt the cleanup.
        signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        raise KeyboardInterrupt

    for number in STOP_SIGNALS:
        signal.signal(number, interrupt)
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def run(command: Sequence[str | Path], cwd: Path, env: Mapping[str, str], timeout_s: float | None = None) -> str:
    """Returns a command's output, after the command and its whole process group have exited."""
    name = Path(command[0]).name
    # Use files instead of pipes, because a server orphaned by a crashed parent would hold pipes open.
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+", errors="replace") as errors:
        try:
            child = subprocess.Popen(
                command,
                cwd=cwd,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                start_new_session=True,
            )
        except OSError as error:
            raise RunError(f"cannot start {name}: {error.strerror}") from error
        try:
            status = child.wait(timeout_s)
            problem = f"ended with status {status}" if status else None
        except subprocess.TimeoutExpired:
            problem = f"did not end within {timeout_s:.0f} s"
        finally:
            _end_group(child)
        if problem:
            errors.seek(0)
            raise RunError("\n    ".join([f"{name} {problem}", *errors.read().splitlines()[-ERROR_LINES_MAX:]]))
        output.seek(0)
        return output.read()


def _end_group(child: subprocess.Popen[bytes]) -> None:
    if child.poll() is None:
        # A script may have to remove its network namespaces.
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(child.pid, signal.SIGTERM)
            child.wait(CLEANUP_TIMEOUT_S)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGKILL)
    child.wait()
    # A server that is still exiting could create files in a directory that is being removed.
    with contextlib.suppress(ChildProcessError):
        while True:
            os.waitpid(-child.pid, 0)
