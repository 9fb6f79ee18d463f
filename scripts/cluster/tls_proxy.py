"""Terminates TLS in front of a port on this host, as an operator's reverse proxy does."""

import asyncio
import contextlib
import socket
import ssl
import threading
from collections.abc import Callable
from pathlib import Path

BUFFER_BYTES = 256 << 10


class TlsProxy:
    """Serves until the process exits. `backend` returns the port for each new connection."""

    def __init__(self, certificates: Path, backend: Callable[[], int]) -> None:
        self.backend = backend
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(certificates / "tls.crt", certificates / "tls.key")

        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.port = int(self.listener.getsockname()[1])
        threading.Thread(target=lambda: asyncio.run(self.serve()), daemon=True).start()

    async def serve(self) -> None:
        server = await asyncio.start_server(self.forward, sock=self.listener, ssl=self.context)
        await server.serve_forever()

    async def forward(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError), contextlib.closing(client):
            responses, node = await asyncio.open_connection("127.0.0.1", self.backend())
            await asyncio.gather(copy(requests, node), copy(responses, client))


async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError), contextlib.closing(target):
        while data := await source.read(BUFFER_BYTES):
            target.write(data)
            await target.drain()
