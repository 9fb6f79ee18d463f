"""The request loop that the Python drivers share."""

import sys
from collections.abc import Callable


def serve(**operations: Callable[[str, str], object]) -> None:
    for operation, key, value in map(str.split, sys.stdin):
        try:
            print("ok", text(operations[operation](key, value)), flush=True)
        except Exception as error:
            print("error", *repr(error).split(), flush=True)


def text(result: object) -> str:
    if isinstance(result, list):
        return " ".join(map(text, result))
    return result.decode() if isinstance(result, bytes) else str(result or "")
