"""The files of tests/vectors, made anew by this client, byte for byte."""

import json
from pathlib import Path

from blake3 import keyed
from handshake import Accepting, Dialing, End, Key, Rejected, pair_secret
from records import Direction
from wire import LINK_GOODBYE, Header, cluster_id

DIRECTORY = Path(__file__).parent.parent / "vectors"


def check():
    """How many cases there are, or an AssertionError."""
    cases = [(version, case) for version in (1, 2)
             for case in json.loads((DIRECTORY / f"handshake_v{version}.json").read_text())]
    for version, case in cases:
        _handshake(version, case)
    return len(cases)


def _handshake(version, case):
    secret = bytes.fromhex(case["secret"])
    if case.get("pairwise"):
        same(pair_secret(bytes.fromhex(case["root_secret"]), case["dialer"], case["acceptor"], case["app"]), secret)
    key = Key(secret, case["app"])
    same(key.mac_keys[version], case["mac_key"])
    same(cluster_id(case["cluster_name"]), case["cluster_id"])
    dialer, acceptor = (
        End(case["cluster_name"], case[role], key, case.get("release", 0), case.get(f"incarnation_{role[0]}", 0),
            case["mode"], bytes.fromhex(case["exporter"]))
        for role in ("dialer", "acceptor"))

    def drawn(role):
        private = case.get(f"ephemeral_secret_{role}")
        return {"nonce": bytes.fromhex(case[f"nonce_{role}"]), "private": private and bytes.fromhex(private)}

    flags = case.get("flags", 0)
    dialing = Dialing(dialer, acceptor.replica, version, flags, case.get("lane", 0), **drawn("d"))
    same(dialing.hello, case["hello"])
    accepting = Accepting(acceptor, dialing.hello, select=flags, **drawn("a"))
    same(accepting.challenge(), case["challenge"])
    finish = dialing.finish(accepting.challenged)
    same(finish, case["finish"])
    accepting.take(finish)
    if version == 2:
        same(accepting.session, dialing.session)
        same(dialing.session, case["session"])
        _reject(dialing, accepting, case)
        _link(dialing, case)


def _reject(dialing, accepting, case):
    expected = Header.unpack(bytes.fromhex(case["reject_busy"])).handshake
    same(accepting.reject(expected.status, expected.retry_after_ms), case["reject_busy"])
    try:
        dialing.finish(bytes.fromhex(case["reject_busy"]))
        raise AssertionError("a reject was taken for a challenge")
    except Rejected as rejected:
        assert rejected.proved


def _link(dialing, case):
    for label, subkey in case["subkeys"].items():
        same(keyed(dialing.session, label.encode()), subkey)

    goodbye = Header.unpack(bytes.fromhex(case["goodbye"]))
    same(goodbye.command, LINK_GOODBYE)
    unproved = goodbye.but(reserved_command=goodbye.control.but(mac=bytes(32)).pack()).pack()
    way = "dialer->acceptor" if goodbye.replica == case["dialer"] else "acceptor->dialer"
    same(keyed(bytes.fromhex(case["subkeys"][f"control {way}"]), unproved), goodbye.control.mac)

    sealing = Direction(bytes.fromhex(case["subkeys"]["record dialer->acceptor"]))
    opening = Direction(bytes.fromhex(case["subkeys"]["record dialer->acceptor"]))
    for record in case.get("records", []):
        same(sealing.number, record["number"])
        same(sealing.seal(bytes.fromhex(record["plaintext"])), record["record"])
        same(opening.open(bytes.fromhex(record["record"])[4:]), record["plaintext"])
    for record in case.get("records_much_later", []):
        later = Direction(bytes.fromhex(record["secret"]), record["number"])
        same(later.seal(bytes.fromhex(record["plaintext"])), record["record"])
        same(later.secret, record["secret_after"])


def same(one, other):
    one, other = (value.hex() if isinstance(value, bytes) else value for value in (one, other))
    assert one == other, f"{one} is not {other}"
