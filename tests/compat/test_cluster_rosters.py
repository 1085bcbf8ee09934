"""A serialized `Joined`, with its roster, members and history, keeps its meaning in an upgrade and in a rollback."""

from pathlib import Path

from replicas import SCRIPTED, ClusterTest
from support import FIXTURES, for_each_release

JOINER = "2,db-2.example:7400,standby,300"
MEMBERS = f"0,10.0.0.1:7400,voter,0 1,[fd00::2]:7400,voter,7 {JOINER}"

# The contents of each fixture, as `replica/member.rs` prints them.
STORED = {
    "joined": f"{JOINER} in 301@0123456789abcdef {MEMBERS}",
    "joined-without-history": f"{JOINER} in 301 {MEMBERS}",
}


@for_each_release("histories")
class StoredRosters(ClusterTest):
    def check_upgrade_and_rollback(self, extension: str) -> None:
        self.configure([])
        new = self.start_replica(SCRIPTED / "compat-member")
        old = self.start_replica(Path("compat-member"))
        for name, expected in STORED.items():
            fixture = FIXTURES / f"12a4b97d/{name}.{extension}"
            file = self.write_private(fixture.name, fixture.read_bytes())
            # Each build loads the file and stores it again.
            for replica in [new, old, new]:
                replica.run("copy-joined", file, file)
                self.assertEqual(replica.lines("loaded")[-1], expected)

    def test_json_survives_an_upgrade_and_a_rollback(self) -> None:
        self.check_upgrade_and_rollback("json")

    def test_postcard_survives_an_upgrade_and_a_rollback(self) -> None:
        self.check_upgrade_and_rollback("postcard")
