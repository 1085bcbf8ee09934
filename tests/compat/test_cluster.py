"""The released `Cluster` and today's exchange every kind of item, and hand off to each other.

Both run `replica/main.rs`, which documents the commands and the output.
"""

import socket
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import support
from support import CURRENT, DEADLINE_SECONDS, THIRD, Process, free_addresses, wait_for

OLD = THIRD / "compat-replica"
NEW = CURRENT / "examples/compat-replica"

# Four times the program's receive window.
FRAME_MAX = 2**20
PAYLOAD_MAX = FRAME_MAX - 256

# These lie on both sides of the largest payload in a pack (4 KiB) and of the size of a piece (64 KiB).
SIZES = [0, 9, 4096, 4097, 65_535, 65_536, 65_537, 300_000, PAYLOAD_MAX]

# Small messages that fill several packs, and more than one receive window.
BURST = [f"broadcast:{8 + number % 400}" for number in range(1500)]

ORDERED_TRAFFIC = ["broadcast:20"] * 10 + ["message:5000", "request:100", "message:30"]
BULK_TRAFFIC = ["bulk-message:150000", "bulk-request:70000"]
FLOWS = [ORDERED_TRAFFIC, BULK_TRAFFIC]


def items(kind: str, sizes: list[int]) -> list[str]:
    return [f"{kind}:{size}" for size in sizes]


class Replica(Process):
    """A process of the program."""

    def __init__(self, directory: Path, program: Path, *arguments: object) -> None:
        # Unlike a pipe, a socket has a timeout.
        self.input, stdin = socket.socketpair()
        self.input.settimeout(DEADLINE_SECONDS)
        with stdin:
            super().__init__(directory, program, *arguments, stdin=stdin.fileno())
        self.name = f"the {'old' if program == OLD else 'new'} replica {arguments[1]} (process {self.child.pid})"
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
        replica = Replica(self.directory, program, self.config, *arguments)
        self.addCleanup(replica.kill)
        return replica

    def link(self, dialer: Path, acceptor: Path, lanes: int, link: str = "") -> list[Replica]:
        """Starts replicas 0 and 1, and waits until all their lanes are up."""
        # No timer may end a link on a slow machine.
        link += f'\nlanes = {lanes}\nmax_frame_size = {FRAME_MAX}\nheartbeat_timeout = "1h"\nreconnect_max = "100ms"'
        self.config = self.write_config(free_addresses(2), link=link, auth='handshake_timeout = "1h"')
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


class Exchanges:
    """Tests of two linked replicas. The subclasses give `a` and `b` each combination of version and role."""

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

    def test_messages_and_requests_of_every_size_arrive_in_order(self) -> None:
        a, b = self.pair()
        a.run("send", *[f"{kind}:{size}" for size in SIZES for kind in ["message", "request", "broadcast"]])
        a.run("send", *BURST, "request:8", *BURST)
        a.run("send-concurrently", *items("request", list(range(8, 300))))
        for kind in ["message", "request", "bulk-message"]:
            a.run("send", f"{kind}:{PAYLOAD_MAX + 1}", expected="TooLarge")
        self.assert_delivered([a], [b])
        self.assertLessEqual({"message on lane 0", "pack on lane 0"}, set(b.lines("frame")))
        self.assert_never_down(a, b)

    def test_bulk_messages_and_requests_arrive_beside_small_ones(self) -> None:
        a, b = self.pair()
        small = a.begin("repeat", *ORDERED_TRAFFIC)
        bulk = items("bulk-message", SIZES) + items("bulk-request", SIZES)
        opposite = b.begin("send", *bulk)
        a.run("send", *bulk)
        a.run("send-concurrently", *bulk)
        a.run("stop-repeating")
        a.finish(small)
        b.finish(opposite)
        self.assert_delivered([a], [b])
        self.assert_delivered([b], [a])
        self.assertIn("piece on lane 0" if self.LANES == 1 else "message on lane 1", b.lines("frame"))
        self.assert_never_down(a, b)

    def test_a_sender_waits_for_a_stalled_receiver(self) -> None:
        a, b = self.pair()
        b.run("stall")
        # Each is more than the receiver tolerates without credit, and more than the sender queues.
        sends = [a.begin("send", *[f"{kind}:50000"] * 250) for kind in ["message", "bulk-message"]]
        a.wait_for_lines("sent-ordered", 5)
        a.wait_for_lines("sent-unordered", 5)
        # Replies need no credit. These round trips also give a sender that ignores its credit the time to overrun it.
        b.run("send", *["request:8"] * 100, "request:100000")
        self.assertEqual([a.result(send) for send in sends], [None, None])
        b.run("unstall")
        for send in sends:
            a.finish(send)
        self.assert_delivered([a], [b])
        self.assert_never_down(a, b)

    def test_a_refusal_keeps_its_reason(self) -> None:
        a, b = self.pair()
        a.run("ask", "drop", expected="Dropped")
        a.run("ask", "undecodable", expected="BadRequest")
        a.run("ask", "stream", 8, expected="Dropped")
        self.assertEqual(b.wait_for_lines("answered", 2), ["ok", "StreamClosed"])
        self.assert_never_down(a, b)

    def test_a_streamed_reply_is_complete_aborted_or_cancelled(self) -> None:
        a, b = self.pair()
        # More parts than a stream's window, and more bytes than a frame.
        a.run("read-stream", 1000, "stream", *SIZES, *[100] * 40, 0)
        a.run("read-stream", 1000, "stream")
        a.run("read-stream", 1000, "stream-and-drop", 100, 100_000, expected="Dropped")
        self.assertEqual(b.wait_for_lines("answered", 3), ["ok"] * 3)
        sent = b.lines("sent-part")
        self.assertEqual(a.lines("received-part"), sent)

        a.run("read-stream", 20, "stream-forever", 100, 100_000)
        self.assertEqual(b.wait_for_lines("answered", 4)[-1], "StreamClosed")
        self.assertEqual(a.lines("received-part"), b.lines("sent-part")[: len(sent) + 20])

        # A single reply is a stream of one part.
        a.run("read-stream", 1000, "reply", 100)
        self.assertEqual(len(a.lines("received-part")), len(sent) + 21)
        self.assert_never_down(a, b)

    def test_a_renewal_loses_nothing(self) -> None:
        a, b = self.pair('link_max_age = "100ms"')
        flows = [(replica, replica.begin("repeat", *flow)) for replica in (a, b) for flow in FLOWS]
        a.wait_for_lines("renewed", len(a.lines("renewed")) + 3 * self.LANES)
        for replica, flow in flows:
            replica.run("stop-repeating")
            replica.finish(flow)
        self.assert_delivered([a], [b])
        self.assert_delivered([b], [a])
        self.assert_never_down(a, b)

    def test_a_restart_is_reported_and_credit_starts_afresh(self) -> None:
        a, b = self.pair()
        a.run("send", *BURST, "request:8")
        held = a.begin("ask", "hold")
        b.wait_for_lines("asked")
        b.kill()
        a.finish(held, "PeerDown")
        restarted = self.start_replica(self.B, int(self.A_DIALS))
        a.wait_for_lines("link", 2 * self.LANES)
        self.assertEqual(a.wait_for_lines("peer", 3), ["up", "down", "up"])
        a.run("send", *BURST, *BULK_TRAFFIC)
        self.assert_delivered([a], [b, restarted])

    def test_a_shutdown_finishes_the_work_in_flight_and_refuses_more(self) -> None:
        a, b = self.pair()
        held = b.begin("ask", "hold")
        a.wait_for_lines("asked")
        # The stall keeps most of these in the sender's queue until the shutdown has begun.
        b.run("stall")
        a.run("send", *BURST, *BURST, "bulk-message:300000")
        shutdown = a.begin("shutdown")
        a.wait_for_lines("draining")
        b.run("ask", "reply", 8, expected="Refused")
        a.run("release")
        b.finish(held)
        b.run("unstall")
        a.finish(shutdown)
        self.assertEqual(b.wait_for_lines("peer", 2), ["up", "down"])
        b.wait_for_lines("received", 2 * len(BURST) + 1)
        self.assert_delivered([a], [b])

    def test_a_paused_replica_resumes(self) -> None:
        a, b = self.pair()
        b.run("send", "request:8")
        a.run("pause")
        b.run("send", *BURST, "bulk-message:300000")
        a.run("resume")
        b.run("send", *BURST, *BULK_TRAFFIC)
        self.assert_delivered([b], [a])
        self.assert_never_down(a, b)


class OldDialsOnOneLane(Exchanges, ClusterTest):
    A, B, A_DIALS, LANES = OLD, NEW, True, 1


class OldAcceptsOnTwoLanes(Exchanges, ClusterTest):
    A, B, A_DIALS, LANES = OLD, NEW, False, 2


class NewDialsOnOneLane(Exchanges, ClusterTest):
    A, B, A_DIALS, LANES = NEW, OLD, True, 1


class NewAcceptsOnTwoLanes(Exchanges, ClusterTest):
    A, B, A_DIALS, LANES = NEW, OLD, False, 2


class HandOffs(ClusterTest):
    """One replica hands off from the old program to the new one and back. Its peer must not notice."""

    def hand_off(
        self, predecessor: Replica, program: Path, replica_id: int, while_paused: Callable[[], None]
    ) -> Replica:
        path = self.directory / f"{predecessor.child.pid}.sock"
        successor = self.start_replica(program, replica_id, path)
        successor.wait_for_lines("waiting")
        # The pause must deliver this backlog. The old program can lose what it sends after the pause.
        backlog, pause = predecessor.begin("send", *BURST), predecessor.begin("pause")
        predecessor.finish(backlog)
        predecessor.finish(pause)
        self.assert_never_down(predecessor)
        while_paused()
        predecessor.run("hand-over", path)
        predecessor.wait_for_lines("stopped")
        successor.wait_for_lines("peer")
        return successor

    def check_under_traffic(self, peer_program: Path, replica_id: int, lanes: int) -> None:
        replicas = self.link(*([OLD, peer_program] if replica_id == 0 else [peer_program, OLD]), lanes)
        chain, peer = [replicas[replica_id]], replicas[1 - replica_id]
        flows = [peer.begin("repeat", *flow) for flow in FLOWS]
        for program in [NEW, OLD, None]:
            chain[-1].run("send", *ORDERED_TRAFFIC * 5, *BULK_TRAFFIC * 3)
            chain[-1].run("read-stream", 1000, "stream", *[30_000] * 20)
            # Every process must answer a whole round of each of the peer's flows.
            for kind, flow in [("sent-ordered", ORDERED_TRAFFIC), ("sent-unordered", BULK_TRAFFIC)]:
                peer.wait_for_lines(kind, len(peer.lines(kind)) + 2 * len(flow))
            if program:
                chain.append(self.hand_off(chain[-1], program, replica_id, lambda: None))
        peer.run("stop-repeating")
        for flow in flows:
            peer.finish(flow)
        self.assert_delivered(chain, [peer])
        self.assert_delivered([peer], chain)
        self.assert_never_down(peer, chain[-1])

    def check_items_sent_during_the_pause(self, peer_program: Path) -> None:
        first, peer = self.link(OLD, peer_program, lanes=1)
        chain, requests = [first], []

        def send() -> None:
            requests.append(peer.begin("send-concurrently", "request:100", "bulk-request:200000"))
            peer.run("send", *BURST)
            chain[-1].run("unstall")

        for program in [NEW, OLD]:
            chain[-1].run("send", "request:8")
            # The pause finds the peer with packs that wait for credit.
            chain[-1].run("stall")
            peer.run("send", *BURST, *BURST)
            chain.append(self.hand_off(chain[-1], program, 0, send))
            peer.finish(requests[-1])
            self.assert_delivered([peer], chain)
            self.assertIn(peer.lines("sent-unordered")[-1], chain[-1].lines("received"))
        self.assert_delivered(chain, [peer])
        self.assert_never_down(peer, chain[-1])

    def test_hand_off_of_a_dialer_with_an_old_peer(self) -> None:
        self.check_under_traffic(OLD, replica_id=0, lanes=1)

    def test_hand_off_of_an_acceptor_with_an_old_peer(self) -> None:
        self.check_under_traffic(OLD, replica_id=1, lanes=2)

    def test_hand_off_of_a_dialer_with_a_new_peer(self) -> None:
        self.check_under_traffic(NEW, replica_id=0, lanes=2)

    def test_hand_off_of_an_acceptor_with_a_new_peer(self) -> None:
        self.check_under_traffic(NEW, replica_id=1, lanes=1)

    def test_hand_off_keeps_what_an_old_peer_sends_during_the_pause(self) -> None:
        self.check_items_sent_during_the_pause(OLD)

    def test_hand_off_keeps_what_a_new_peer_sends_during_the_pause(self) -> None:
        self.check_items_sent_during_the_pause(NEW)
