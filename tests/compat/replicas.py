"""Drives the programs in `replica/`, whose sources document their commands and their output."""

import socket
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import support
from support import CURRENT, DEADLINE_SECONDS, Process, free_addresses, wait_for

# The directory of today's builds of the programs.
SCRIPTED = CURRENT / "examples"

# Four times `compat-replica`'s receive window.
FRAME_MAX = 2**20
PAYLOAD_MAX = FRAME_MAX - 256

# These lie on both sides of the largest payload in a pack (4 KiB) and of the size of a piece (64 KiB).
SIZES = [0, 9, 4096, 4097, 65_535, 65_536, 65_537, 300_000, PAYLOAD_MAX]

# Small messages that fill several packs, and more than one receive window.
BURST = [f"broadcast:{8 + number % 400}" for number in range(1500)]

# More than the urgent window of 256 KiB, with the largest urgent payload.
URGENT_TRAFFIC = ["urgent-message:100", "urgent-message:16384", "urgent-request:9", "urgent-request:16384"] * 20


def items(kind: str, sizes: list[int]) -> list[str]:
    return [f"{kind}:{size}" for size in sizes]


class Replica(Process):
    """A process of one of the programs."""

    def __init__(self, directory: Path, program: Path, *arguments: object) -> None:
        # Unlike a pipe, a socket has a timeout.
        self.input, stdin = socket.socketpair()
        self.input.settimeout(DEADLINE_SECONDS)
        with stdin:
            super().__init__(directory, program, *arguments, stdin=stdin.fileno())
        command = " ".join(map(str, [program.name, *arguments[1:]]))
        self.name = f"`{program.parent.name}/{command}` (process {self.child.pid})"
        self.commands = 0
        self.bytes_read = 0
        self.output: dict[str, list[str]] = {}

    def lines(self, first_word: str) -> list[str]:
        """Returns the rest of each line of output that starts with `first_word`."""
        with self.stdout.open("rb") as stdout:
            stdout.seek(self.bytes_read)
            *complete, _ = stdout.read().split(b"\n")
        for line in complete:
            self.bytes_read += len(line) + 1
            word, _, rest = line.decode().partition(" ")
            self.output.setdefault(word, []).append(rest)
        return self.output.get(first_word, []).copy()

    def wait_until(self, condition: Callable[[], object], subject: str) -> None:
        def holds() -> object:
            assert self.child.poll() is None, f"{self.name} has exited: {self.stderr.read_text()}"
            return condition()

        try:
            wait_for(holds, subject)
        except AssertionError as error:
            error.add_note(f"{self.name} saw its peer go {self.lines('peer')}, and logged:\n{self.stderr.read_text()}")
            raise

    def wait_for_lines(self, first_word: str, count: int = 1) -> list[str]:
        self.wait_until(lambda: len(self.lines(first_word)) >= count, f"{count} lines of `{first_word}`")
        return self.lines(first_word)

    def wait_for_line(self, line: str) -> None:
        first_word, _, rest = line.partition(" ")
        self.wait_until(lambda: rest in self.lines(first_word), f"the line `{line}`")

    def begin(self, *command: object) -> int:
        """Starts a command, and returns its ID."""
        self.commands += 1
        self.input.sendall(" ".join(map(str, [self.commands, *command])).encode() + b"\n")
        return self.commands

    def result(self, command_id: int) -> str | None:
        return dict(line.split() for line in self.lines("done")).get(str(command_id))

    def finish(self, command_id: int, expected: str = "ok") -> None:
        self.wait_until(lambda: self.result(command_id), f"the end of command {command_id}")
        result = self.result(command_id)
        assert result == expected, f"command {command_id} of {self.name} ended with {result}, not {expected}"

    def run(self, *command: object, expected: str = "ok") -> None:
        self.finish(self.begin(*command), expected)

    def kill(self) -> None:
        super().kill()
        self.input.close()


class ClusterTest(support.TestCase):
    def start_replica(self, program: Path, *arguments: object) -> Replica:
        """Starts `program`. A relative path names a program of `RELEASE`."""
        replica = Replica(self.directory, self.RELEASE / program, self.config, *arguments)
        self.addCleanup(replica.kill)
        return replica

    def configure(self, addresses: list[str], link: str = "") -> None:
        # No timer may end a link on a slow machine.
        link += '\nheartbeat_timeout = "1h"\nreconnect_max = "100ms"'
        self.config = self.write_config(addresses, link=link, auth='handshake_timeout = "1h"')

    def link(self, dialer: Path, acceptor: Path, lanes: int, link: str = "") -> list[Replica]:
        """Starts replicas 0 and 1, and waits until all their lanes are up."""
        self.configure(free_addresses(2), f"{link}\nlanes = {lanes}\nmax_frame_size = {FRAME_MAX}")
        replicas = [self.start_replica(dialer, 0), self.start_replica(acceptor, 1)]
        for replica in replicas:
            replica.wait_for_lines("link", lanes)
            replica.wait_for_lines("peer")
        return replicas

    def assert_delivered(self, senders: list[Replica], receivers: list[Replica]) -> None:
        """Checks that every item arrived once and intact, the ordered ones in order, and that no loss was reported.

        Each list has the successive processes of one replica.
        """
        ordered = [label for sender in senders for label in sender.lines("sent-ordered")]
        sent = Counter(ordered + [label for sender in senders for label in sender.lines("sent-unordered")])
        self.assertTrue(sent)

        def received() -> list[str]:
            return [label for receiver in receivers for label in receiver.lines("received")]

        def has_ended() -> bool:
            return len(received()) >= sent.total() or "down" in receivers[-1].lines("peer")

        receivers[-1].wait_until(has_ended, f"all {sent.total()} items")
        arrived = Counter(received())
        self.assertEqual(list(sent - arrived)[:5], [], f"{senders[-1].name} sent items that were lost")
        self.assertEqual(list(arrived - sent)[:5], [], f"{receivers[-1].name} received extra items")
        is_ordered = set(ordered)
        for expected, actual in zip(ordered, (label for label in received() if label in is_ordered), strict=True):
            self.assertEqual(actual, expected, f"{receivers[-1].name} received items out of order")

    def assert_never_down(self, *replicas: Replica) -> None:
        for replica in replicas:
            self.assertEqual(replica.lines("peer"), ["up"], replica.name)


class Pair:
    """A mixin for a `ClusterTest` of two linked replicas. The subclasses give `a` and `b` their programs and roles."""

    A: Path
    B: Path
    A_DIALS: bool
    LANES: int

    def pair(self, link: str = "") -> tuple[Replica, Replica]:
        if self.A_DIALS:
            a, b = self.link(self.A, self.B, self.LANES, link)
        else:
            b, a = self.link(self.B, self.A, self.LANES, link)
        return a, b
