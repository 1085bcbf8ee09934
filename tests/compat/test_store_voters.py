"""A store of two voters loses one of them while it promotes a third."""

import contextlib
import json
import signal
import threading
import time
from pathlib import Path

from support import CURRENT, DEADLINE_SECONDS, Process, free_addresses, request, wait_for
from test_store import StoreTest

ATTEMPTS = 4


class InterruptedPromotion(StoreTest):
    def start_replica(self, build: Path, replica: int, *more: str) -> Process:
        return self.store(build, self.configs[replica], replica, self.https[replica], *more)

    def attempt(self, name: str, first: Path, others: Path) -> bool:
        """Stops a cluster in the middle of a promotion. Returns whether its leader has written the joint membership."""
        addresses = free_addresses(6)
        self.https = addresses[3:]
        config = self.write_config(addresses[:2], name=name, link='reconnect_max = "200ms"')
        listen = f'[cluster]\nlisten = "{addresses[2]}"'.encode()
        third = self.write_private(f"{name}-third.toml", config.read_bytes().replace(b"[cluster]", listen))
        self.configs = [config, config, third]
        running = [self.start_replica(first, replica) for replica in range(2)]
        for replica in range(2):
            self.wait_until_voting(config, replica, self.https[replica])
        self.put(self.https[0], "early", b"value")
        self.leader = wait_for(lambda: (found := self.status(self.https[0]))["leader"] is not None and found, "a leader")["leader"]
        self.partner, http = 1 - self.leader, self.https[self.leader]
        running[self.partner].kill()
        running[self.partner] = self.start_replica(others, self.partner)
        self.put(self.https[self.partner], "early", b"value")
        running.append(self.start_replica(others, 2))
        wait_for(lambda: self.status(self.https[2]), "the third replica")

        def add() -> None:
            with contextlib.suppress(OSError):
                request(http, "POST", "/cluster/replicas", json.dumps({"id": 2, "address": addresses[2]}).encode())

        def last_entry() -> int:
            return self.status(http)["replicas"][self.leader]["last_log"]

        # The promotion follows once the learner has caught up. It is stopped at its first entries.
        log = self.directory / f"{third.stem}-2/log.redb"
        unchanged, learner_entry = log.stat().st_mtime_ns, last_entry() + 1
        threading.Thread(target=add, daemon=True).start()
        deadline = time.monotonic() + DEADLINE_SECONDS
        while log.stat().st_mtime_ns == unchanged and time.monotonic() < deadline:
            time.sleep(0.0005)
        running[2].child.send_signal(signal.SIGSTOP)
        is_in_time = last_entry() == learner_entry
        running[self.partner].kill()
        running[2].child.send_signal(signal.SIGCONT)
        time.sleep(1)
        is_joint = is_in_time and last_entry() > learner_entry
        if is_joint:
            # Otherwise a leader that then lost its disk could copy its partner, which lacks this write.
            self.assertNotEqual(request(http, "PUT", "/kv/late", b"value")[0], 204)
        for process in running:
            process.kill()
        return is_joint

    def interrupt(self, first: Path, others: Path) -> None:
        """Leaves the leader, which ran the build `first`, in a joint membership that its partner lacks."""
        if not any(self.attempt(f"attempt{number}", first, others) for number in range(ATTEMPTS)):
            self.skipTest("the partner never crashed between the learner's first entry and its promotion")

    def completes(self, first: Path, others: Path, then: Path) -> None:
        self.interrupt(first, others)
        running = [self.start_replica(then, replica) for replica in range(3)]
        wait_for(lambda: request(self.https[2], "GET", "/kv/early")[0] == 200, "the promotion")
        # Only the final membership can commit without the partner.
        self.put(self.https[2], "promoted", b"value")
        running[self.partner].kill()
        self.put(self.https[2], "after", b"value")

    def test_todays_stores_complete_their_own_change(self) -> None:
        self.completes(CURRENT, CURRENT, CURRENT)

    def test_released_stores_complete_the_change_of_todays(self) -> None:
        self.completes(CURRENT, self.RELEASE, self.RELEASE)

    def test_todays_stores_complete_the_change_of_a_released_one(self) -> None:
        self.completes(self.RELEASE, CURRENT, CURRENT)

    def test_a_released_store_may_copy_the_partner_of_todays_leader(self) -> None:
        self.interrupt(CURRENT, self.RELEASE)
        self.replace(self.RELEASE, self.directory / f"{self.configs[0].stem}-{self.leader}")
        for replica in range(2):
            self.start_replica(self.RELEASE, replica, "--no-founding")
        self.assertEqual(self.contents(self.https[self.leader]), {"early": b"value"})
