"""The example store keeps its routes and data format, and takes over from the released store."""

import json
import subprocess
from pathlib import Path

import support
from support import CURRENT, FIXTURES, SECOND, Process, fields, free_addresses, request, wait_for

# The contents of the data directory in the fixtures. Its README says how it was written.
STORED = {f"key/{number}": f"value {number} ".encode() * number for number in range(1, 181) if number % 10}


class Store(support.TestCase):
    def store(self, build: Path, config: Path, replica: int, http: str, *more: str) -> Process:
        data = self.directory / f"{config.stem}-{replica}"
        arguments = ["--config", config, "--replica-id", replica, "--http", http, "--dir", data, *more]
        return self.start(build / "replicated-kv", "serve", *arguments)

    def put(self, http: str, key: str, value: bytes) -> None:
        wait_for(lambda: request(http, "PUT", f"/kv/{key}", value)[0] == 204, f"a write to {http}")

    def contents(self, http: str) -> dict[str, bytes]:
        wait_for(lambda: request(http, "GET", "/kv")[0] == 200, f"a read from {http}")
        return {key: request(http, "GET", f"/kv/{key}")[1] for key in json.loads(request(http, "GET", "/kv")[1])}

    def observe_routes(self, build: Path) -> set[object]:
        *replicas, http, other_http = free_addresses(4)
        config = self.write_config(replicas, name=build.name)
        self.store(build, config, 0, http)
        self.store(build, config, 1, other_http)
        self.put(http, "a/b", b"value")
        paths = ["/", "/kv", "/kv/", "/kv/a/b", "/kv/absent", "/cluster", "/cluster/replicas", "/cluster/replicas/x"]
        calls = [(method, path) for path in paths for method in ["GET", "PUT", "POST", "DELETE"]]
        statuses = [(method, path, request(http, method, path, b"{}")[0]) for method, path in calls]
        routes = {status for status in statuses if status[2] != 405}
        return {*routes, *fields(json.loads(request(http, "GET", "/cluster")[1]))}

    def test_every_route_and_json_field_is_kept(self) -> None:
        self.assert_kept(self.observe_routes(SECOND), self.observe_routes(CURRENT))

    def test_a_released_data_directory_opens_whole(self) -> None:
        subprocess.run(["tar", "-xzf", FIXTURES / "343b9b0e/store.tar.gz", "-C", self.directory], check=True)
        http, new_http, new_address = free_addresses(3)
        config = self.directory / "store.toml"
        self.store(CURRENT, config, 0, http)
        self.assertEqual(self.contents(http), STORED)

        # The start of the log is purged, so a new replica needs both the stored snapshot and the stored log.
        joining = self.write_private("joining.toml", config.read_bytes().replace(b"127.0.0.1:0", new_address.encode()))
        self.store(CURRENT, joining, 1, new_http)
        body = json.dumps({"id": 1, "address": new_address}).encode()
        wait_for(lambda: request(http, "POST", "/cluster/replicas", body)[0] == 204, "the new replica")
        self.assertEqual(self.contents(new_http), STORED)

    def test_todays_store_takes_over_from_the_released_one(self) -> None:
        addresses = free_addresses(6)
        config, https = self.write_config(addresses[:3]), addresses[3:]
        released = [self.store(SECOND, config, replica, http) for replica, http in enumerate(https)]
        written = {}
        for replica, http in enumerate(https):
            written[f"before-{replica}"] = b"value"
            self.put(http, f"before-{replica}", b"value")
            successor = self.store(CURRENT, config, replica, http, "--take-over")
            self.assertEqual(released[replica].wait(), 0)
            for any_http in https:
                self.assertEqual(self.contents(any_http), written)
            self.assertIsNone(successor.child.poll(), successor.stderr.read_text())
