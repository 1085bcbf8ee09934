"""Runs `replink serve` as a child process with a generated configuration, and collects its events."""

import itertools
import json
import os
import signal
import socket
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from hybrid import KEY_RECORD_BYTES, Hybrid
from link import DEADLINE_SECONDS, Link, read_exactly
from wire import HEADER_BYTES, POST_QUANTUM

CLUSTER = "interop"
SECRET = b"a-secret-of-this-test-alone-long-enough"
# Below the ephemeral range, so that no outgoing connection takes a port before the server binds it.
PORTS = itertools.count(7400)
SERVED = 1  # the server's id; it accepts replica 0 and dials replica 2, and this client plays both


def listen(loopback):
    for port in PORTS:
        try:
            return socket.create_server((loopback, port))
        except OSError:
            pass  # the port is in use


class Serve:
    """A running server whose roster has this client as replicas 0 and 2. All of them use one loopback address."""

    def __init__(self, command, loopback, auth="", link="", cluster="", secret=SECRET, files=None,
                 roster=(0, SERVED, 2)):
        self.loopback = loopback
        self.listener = listen(loopback)
        self.listener.settimeout(DEADLINE_SECONDS)
        with listen(loopback) as free:
            self.port = free.getsockname()[1]
        self.directory = tempfile.TemporaryDirectory(prefix="replink-interop-")
        directory = Path(self.directory.name)
        for name, content in (files or {"cluster.key": secret}).items():
            (directory / name).touch(0o600)
            (directory / name).write_bytes(content)
        shared = 'shared_secret_file = "cluster.key"' if not files else ""
        ports = {0: 1, SERVED: self.port, 2: self.listener.getsockname()[1]}
        nodes = "".join(f'[[cluster.nodes]]\nid = {replica}\naddress = "{loopback}:{ports[replica]}"\n'
                        for replica in roster)
        # The server dials replica 2 at once, and that connection waits in the listener's backlog until a scenario wants it.
        patience = f'handshake_timeout = "{DEADLINE_SECONDS}s"'
        (directory / "cluster.toml").write_text(
            f'[cluster]\nname = "{CLUSTER}"\n{cluster}\n[cluster.auth]\n{shared}\n{patience}\n{auth}\n'
            f'[cluster.link]\nheartbeat_interval = "200ms"\nheartbeat_timeout = "30s"\nreconnect_max = "100ms"\n{link}\n'
            f'{nodes}')
        self.process = subprocess.Popen(
            [command, "serve", "--config", directory / "cluster.toml", "--replica-id", str(SERVED), "--events", "json"],
            stdout=subprocess.PIPE, stderr=(directory / "log").open("wb"), text=True,
            env={name: value for name, value in os.environ.items() if "REPLINK" not in name and name != "RUST_LOG"})
        self.events, self.events_changed = [], threading.Condition()
        threading.Thread(target=self._read_events, daemon=True).start()
        self.event("listening")

    def __enter__(self):
        return self

    def __exit__(self, kind, error, trace):
        if error:
            print(*self.events[-12:], (Path(self.directory.name) / "log").read_text()[-4000:], sep="\n")
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()
        self.listener.close()
        self.directory.cleanup()

    def _read_events(self):
        for line in self.process.stdout:
            with self.events_changed:
                self.events.append(json.loads(line))
                self.events_changed.notify_all()

    def event(self, name, **expected):
        """Wait for an event with these fields, remove it from the list and return it."""
        until = time.monotonic() + DEADLINE_SECONDS
        with self.events_changed:
            while True:
                for event in self.events:
                    if event["event"] == name and expected.items() <= event.items():
                        self.events.remove(event)
                        return event
                assert self.events_changed.wait(until - time.monotonic()), f"no event {name} with {expected}"

    def connect(self, source=None):
        return socket.create_connection((self.loopback, self.port), DEADLINE_SECONDS, (source or self.loopback, 0))

    def accept(self):
        sock, _ = self.listener.accept()
        sock.settimeout(DEADLINE_SECONDS)
        return sock

    def dial(self, dialing, **options):
        """Complete a handshake as the dialer, and return the link."""
        sock = self.connect()
        sock.sendall(dialing.hello)
        sock.sendall(dialing.finish(read_exactly(sock, HEADER_BYTES)))
        if dialing.version == 2 and dialing.selected & POST_QUANTUM:
            sock.sendall(Hybrid(dialing).ciphertext_record(read_exactly(sock, KEY_RECORD_BYTES)))
        return Link(sock, dialing, **options)

    def answer(self, frame, source=None):
        """Send one 256-byte frame on a new connection, and return the reply."""
        with self.connect(source) as sock:
            sock.sendall(frame)
            return read_exactly(sock, HEADER_BYTES)

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
