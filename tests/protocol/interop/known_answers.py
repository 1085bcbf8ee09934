"""Recomputes the test vectors in tests/protocol/vectors with this client, and compares them byte for byte."""

import json
from pathlib import Path

from blake3 import keyed
from handshake import Accepting, Dialing, End, Key, Rejected, pair_secret
from hybrid import TO_DIALER, Hybrid
from records import Direction
from wire import EPHEMERAL, LINK_GOODBYE, POST_QUANTUM, SEALED, Header, cluster_id

DIRECTORY = Path(__file__).parent.parent / "vectors"


def check():
    """Check every test vector and return their number. Raises AssertionError on a mismatch."""
    cases = [(version, case) for version in (1, 2)
             for case in json.loads((DIRECTORY / f"handshake_v{version}.json").read_text())]
    for version, case in cases:
        _handshake(version, case)
    assert_equal(hybrid_vector(), json.loads((DIRECTORY / "handshake_hybrid.json").read_text()))
    return len(cases) + 1


def hybrid_vector():
    """Run a handshake with ML-KEM (K-6) on the inputs of tests/integration/src/fixtures.rs, and return its values as hex."""
    key = Key(b"a-secret-for-tests-32-bytes-or-more")
    dialer, acceptor = (End("orders", replica, key, release=1, incarnation=0x1000 + replica) for replica in (0, 2))
    flags = EPHEMERAL | SEALED | POST_QUANTUM
    dialing = Dialing(dialer, 2, flags=flags, nonce=bytes([1] * 32), private=bytes([101] * 32))
    accepting = Accepting(acceptor, dialing.hello, flags, nonce=bytes([2] * 32), private=bytes([102] * 32))
    finish = dialing.finish(accepting.challenge())
    accepting.take(finish)

    near = Hybrid(dialing, seed=bytes(range(1, 65)))
    far = Hybrid(accepting, seed=bytes(range(2, 66)))
    key_record = far.key_record()
    ciphertext_record = near.ciphertext_record(key_record)
    far.take(ciphertext_record)
    assert_equal(dialing.session, accepting.session)

    values = {"hello": dialing.hello, "challenge": dialing.challenge, "finish": finish, "key_record": key_record,
              "ciphertext_record": ciphertext_record, "first": far.first, "ss": far.shared, "ek": far.public,
              "ct": far.ciphertext, "session": dialing.session}
    for coefficient in (3328, 3329):  # the highest valid one, and the next
        changed = coefficient.to_bytes(3, "little") + far.public[3:]
        values[f"key_record_with_{coefficient}"] = far.seal(TO_DIALER, changed)
    return {name: value.hex() for name, value in values.items()}


def _handshake(version, case):
    secret = bytes.fromhex(case["secret"])
    if case.get("pairwise"):
        root = bytes.fromhex(case["root_secret"])
        assert_equal(pair_secret(root, case["dialer"], case["acceptor"], case["app"]), secret)
    key = Key(secret, case["app"])
    assert_equal(key.mac_keys[version], case["mac_key"])
    assert_equal(cluster_id(case["cluster_name"]), case["cluster_id"])
    dialer, acceptor = (
        End(case["cluster_name"], case[role], key, case.get("release", 0), case.get(f"incarnation_{role[0]}", 0),
            case["mode"], bytes.fromhex(case["exporter"]))
        for role in ("dialer", "acceptor"))

    def randomness(role):
        private = case.get(f"ephemeral_secret_{role}")
        return {"nonce": bytes.fromhex(case[f"nonce_{role}"]), "private": private and bytes.fromhex(private)}

    flags = case.get("flags", 0)
    dialing = Dialing(dialer, acceptor.replica, version, flags, case.get("lane", 0), **randomness("d"))
    assert_equal(dialing.hello, case["hello"])
    accepting = Accepting(acceptor, dialing.hello, select=flags, **randomness("a"))
    assert_equal(accepting.challenge(), case["challenge"])
    finish = dialing.finish(accepting.challenge_frame)
    assert_equal(finish, case["finish"])
    accepting.take(finish)
    if version == 2:
        assert_equal(accepting.session, dialing.session)
        assert_equal(dialing.session, case["session"])
        _reject(dialing, accepting, case)
        _link(dialing, case)


def _reject(dialing, accepting, case):
    expected = Header.unpack(bytes.fromhex(case["reject_busy"])).handshake
    assert_equal(accepting.reject(expected.status, expected.retry_after_ms), case["reject_busy"])
    try:
        dialing.finish(bytes.fromhex(case["reject_busy"]))
        raise AssertionError("a reject was accepted as a challenge")
    except Rejected as rejected:
        assert rejected.authenticated


def _link(dialing, case):
    for label, subkey in case["subkeys"].items():
        assert_equal(keyed(dialing.session, label.encode()), subkey)

    goodbye = Header.unpack(bytes.fromhex(case["goodbye"]))
    assert_equal(goodbye.command, LINK_GOODBYE)
    without_mac = goodbye.replace(reserved_command=goodbye.control.replace(mac=bytes(32)).pack()).pack()
    way = "dialer->acceptor" if goodbye.replica == case["dialer"] else "acceptor->dialer"
    assert_equal(keyed(bytes.fromhex(case["subkeys"][f"control {way}"]), without_mac), goodbye.control.mac)

    sealing = Direction(bytes.fromhex(case["subkeys"]["record dialer->acceptor"]))
    opening = Direction(bytes.fromhex(case["subkeys"]["record dialer->acceptor"]))
    for record in case.get("records", []):
        assert_equal(sealing.number, record["number"])
        assert_equal(sealing.seal(bytes.fromhex(record["plaintext"])), record["record"])
        assert_equal(opening.open(bytes.fromhex(record["record"])[4:]), record["plaintext"])
    for record in case.get("records_much_later", []):
        later = Direction(bytes.fromhex(record["secret"]), record["number"])
        assert_equal(later.seal(bytes.fromhex(record["plaintext"])), record["record"])
        assert_equal(later.secret, record["secret_after"])


def assert_equal(one, other):
    one, other = (value.hex() if isinstance(value, bytes) else value for value in (one, other))
    assert one == other, f"{one} is not {other}"
