"""Follows the changelog's steps for files that the release accepts, and today's build refuses or reads otherwise."""

from pathlib import Path

import support
from support import CURRENT, Process, free_addresses, run, secret

REPLICAS = 3


class UpgradeSteps(support.TestCase):
    def start_release(self, key: bytes) -> None:
        addresses = free_addresses(2 * REPLICAS)
        self.metrics = addresses[REPLICAS:]
        patient = 'heartbeat_timeout = "1h"'
        self.config = self.write_config(addresses[:REPLICAS], link=patient, auth='handshake_timeout = "1h"')
        self.write_private("cluster.key", key)
        self.replicas = [self.start_replica(self.RELEASE, replica) for replica in range(REPLICAS)]
        self.expect("linked")

    def start_replica(self, build: Path, replica: int) -> Process:
        return self.serve(build, self.config, replica, "--metrics", self.metrics[replica], "--watch")

    def command(self, *arguments: object) -> None:
        result = run(CURRENT / "replink", *arguments)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)

    def expect(self, state: str, *more: object) -> None:
        self.command("status", "--metrics", *self.metrics, "--expect", state, "--wait", 50, *more)

    def assert_only_restarts_end_links(self, replica: Process) -> None:
        reasons = {event["reason"] for event in replica.events() if event["event"] == "down"}
        self.assertLessEqual(reasons, {"left", "goodbye_shutdown"})

    def upgrade_each(self) -> None:
        self.command("check", "--config", self.config)
        for number, old in enumerate(self.replicas):
            self.assertEqual(old.stop(), 0)
            self.assert_only_restarts_end_links(old)
            self.replicas[number] = self.start_replica(CURRENT, number)
            self.expect("linked")

    def test_a_cluster_leaves_an_encrypted_key_file_before_its_first_restart(self) -> None:
        self.start_release(b"\0GITCRYPT\0" + bytes.fromhex(secret("a").decode()))
        refused = run(CURRENT / "replink", "check", "--config", self.config)
        self.assertEqual(refused.returncode, 1)
        self.assertIn("replink rotate", refused.stderr)

        new_key = self.directory / "new.key"
        self.command("keygen", "--out", new_key)
        self.command("rotate", "--config", self.config, "--new-key", new_key, "--metrics", *self.metrics)
        self.assertEqual([event for old in self.replicas for event in old.events() if event["event"] == "down"], [])
        self.upgrade_each()
        self.expect("settled", "--config", self.config)

    def test_a_key_file_with_a_byte_order_mark_links_throughout(self) -> None:
        self.start_release("\ufeff".encode() + secret("a") + b" \r\n")
        self.upgrade_each()
        self.expect("settled", "--config", self.config)
