"""A TCP relay that can be shut, or slow."""

import contextlib
import socket
import threading
import time
from typing import Self

_PIECE_BYTES = 10_000


class Relay:
    """Closes each connection at once unless `is_open`. `up` and `down` are seconds per byte."""

    def __init__(self, target: str, *, is_open: bool = True, up: float = 0, down: float = 0):
        host, _, port = target.rpartition(":")
        self._target, self._up, self._down = (host, int(port)), up, down
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.is_open = is_open

    def __enter__(self) -> Self:
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            if self.is_open:
                with socket.create_connection(self._target) as node:
                    back = threading.Thread(target=_copy, args=[node, client, self._down])
                    back.daemon = True
                    back.start()
                    _copy(client, node, self._up)
                    back.join()


def _copy(source: socket.socket, target: socket.socket, pause_per_byte: float) -> None:
    with contextlib.suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while piece := source.recv(_PIECE_BYTES):
            target.sendall(piece)
            time.sleep(len(piece) * pause_per_byte)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
