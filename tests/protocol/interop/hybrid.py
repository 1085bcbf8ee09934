"""The two KEM records that follow the Finish with the flag `post_quantum` (K-6 of docs/internals/protocol.md)."""

import os

import ml_kem
from blake3 import derive, keyed
from records import TAG_BYTES, Direction

TO_DIALER, TO_ACCEPTOR = b"kem acceptor->dialer", b"kem dialer->acceptor"
KEY_RECORD_BYTES = 4 + ml_kem.KEY_BYTES + TAG_BYTES
CIPHERTEXT_RECORD_BYTES = 4 + ml_kem.CIPHERTEXT_BYTES + TAG_BYTES


class Hybrid:
    """Continues a Dialing or an Accepting after its Finish, and replaces its `session` with the hybrid key."""

    def __init__(self, handshake, seed=None):
        self.handshake, self.first = handshake, handshake.session
        self.seed = seed or os.urandom(64)

    def key_record(self):
        """As the acceptor, generate the key pair and return the first record."""
        self.pair = ml_kem.KeyPair(self.seed)
        return self.seal(TO_DIALER, self.pair.public)

    def ciphertext_record(self, key_record):
        """As the dialer, take the first record and return the second."""
        public = self._open(TO_DIALER, key_record)
        shared, ciphertext = ml_kem.encapsulate(public, self.seed[:32])
        self._derive(shared, public, ciphertext)
        return self.seal(TO_ACCEPTOR, ciphertext)

    def take(self, ciphertext_record):
        """As the acceptor, take the second record."""
        ciphertext = self._open(TO_ACCEPTOR, ciphertext_record)
        self._derive(self.pair.decapsulate(ciphertext), self.pair.public, ciphertext)

    def seal(self, label, content):
        return Direction(keyed(self.first, label)).seal(content)

    def _open(self, label, record):
        content = Direction(keyed(self.first, label)).open(record[4:])
        assert content and len(content) == int.from_bytes(record[:4], "little"), "a KEM record does not verify"
        return content

    def _derive(self, shared, public, ciphertext):
        self.shared, self.public, self.ciphertext = shared, public, ciphertext
        self.handshake.session = derive(self.handshake.end.key.app + b" replica-auth v2 hybrid session",
                                        self.first + shared + public + ciphertext)
