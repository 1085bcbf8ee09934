"""A TCP relay on loopback, which slows down or resets single connections."""

import contextlib
import socket
import struct
import threading

# A slow connection passes on one chunk in each direction after every pause, which makes about 80 kB/s.
CHUNK_BYTES = 8192
PAUSE_SECONDS = 0.1


class Connection:
    def __init__(self, near: socket.socket, far: socket.socket) -> None:
        self.sockets = [near, far]
        self.is_fast = threading.Event()
        self.is_fast.set()
        self.is_reset = False
        self.passes_half_close = True
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        near, far = self.sockets
        with near, far:
            opposite = threading.Thread(target=self.forward, args=(far, near), daemon=True)
            opposite.start()
            self.forward(near, far)
            opposite.join()

    def forward(self, source: socket.socket, destination: socket.socket) -> None:
        try:
            while (chunk := source.recv(CHUNK_BYTES)) and not self.is_reset:
                destination.sendall(chunk)
                self.is_fast.wait(PAUSE_SECONDS)
            if not self.is_reset:
                # Without half-closes, the end of one direction also ends the other.
                destination.shutdown(socket.SHUT_WR if self.passes_half_close else socket.SHUT_RDWR)
        except OSError:
            self.reset()

    def reset(self) -> None:
        """Wakes both threads. `run` then closes the sockets, and a linger time of zero makes that a reset."""
        self.is_reset = True
        for end in self.sockets:
            with contextlib.suppress(OSError):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                end.shutdown(socket.SHUT_RD)


def split(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


class Relay:
    """Passes each connection to `address` on to `target`."""

    def __init__(self, address: str, target: str) -> None:
        self.listener = socket.create_server(split(address))
        self.target = split(target)
        self.connections: list[Connection] = []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with self.listener, contextlib.suppress(OSError):
            while True:
                near, _ = self.listener.accept()
                try:
                    self.connections.append(Connection(near, socket.create_connection(self.target)))
                except ConnectionError:
                    near.close()

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        for connection in self.connections:
            connection.reset()
