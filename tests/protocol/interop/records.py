"""Sealed records (section 5 of docs/internals/protocol.md)."""

import aegis
from blake3 import keyed

RECORD_BYTES = 65536
STEP_RECORDS = 1024
TAG_BYTES = 16


class Direction:
    """One direction of a sealed link: its secret, and the number of its next record."""

    def __init__(self, secret, number=0):
        self.secret, self.number = secret, number
        self._step()

    def _step(self):
        key = keyed(self.secret, b"record key")
        self.key, self.base = key[:16], key[16:]

    def _next(self, run, data):
        counter = self.number.to_bytes(8, "little")
        nonce = bytes(one ^ other for one, other in zip(self.base, counter)) + self.base[8:]
        done = run(self.key, nonce, data)
        self.number += 1
        if self.number % STEP_RECORDS == 0:
            self.secret = keyed(self.secret, b"record next")
            self._step()
        return done

    def seal(self, plaintext):
        return len(plaintext).to_bytes(4, "little") + self._next(aegis.seal, plaintext)

    def open(self, ciphertext):
        """Open the bytes that follow a record's length prefix. Return None if the tag does not verify."""
        return self._next(aegis.open, ciphertext)
