"""Frame layouts (sections 1, 2 and 4 of docs/internals/protocol.md)."""

import struct
from dataclasses import dataclass, fields, replace

import blake3

HEADER_BYTES = 256

REPLICA_HELLO, REPLICA_CHALLENGE, REPLICA_FINISH = 14, 15, 16
LINK_PING, LINK_PONG, LINK_GOODBYE = 250, 251, 252
PREPARE, PREPARE_OK = 6, 7

EPHEMERAL, SEALED, POST_QUANTUM, RENEWAL = 4, 8, 32, 64
PROBE_LANE = 65535

STATUSES = (
    "ok unknown_command cluster_mismatch directional_rule auth_required mac_mismatch unsupported_version unknown_key"
    " not_allowed busy draining duplicate_replica release_mismatch policy_mismatch malformed_frame"
).split()


def cluster_id(name):
    return blake3.hash(name.encode())[:16]


class Layout:
    """A base for dataclasses whose fields are packed in order, according to the `struct` format in `FORMAT`."""

    def pack(self):
        return struct.pack(self.FORMAT, *(getattr(self, field.name) for field in fields(self)))

    @classmethod
    def unpack(cls, data):
        return cls(*struct.unpack(cls.FORMAT, data))

    def replace(self, **changes):
        return replace(self, **changes)


@dataclass(frozen=True)
class Header(Layout):
    FORMAT = "<16s16s16sIIIBB66s128s"
    checksum: bytes = bytes(16)
    checksum_body: bytes = bytes(16)
    cluster: bytes = bytes(16)
    size: int = HEADER_BYTES
    view: int = 0
    release: int = 0
    command: int = 0
    replica: int = 0
    reserved_frame: bytes = bytes(66)
    reserved_command: bytes = bytes(128)

    @property
    def handshake(self):
        return Handshake.unpack(self.reserved_command)

    @property
    def tag(self):
        """The tag of the link that a Challenge or a Finish names (R-1)."""
        return self.reserved_frame[:32]

    def with_tag(self, tag):
        return self.replace(reserved_frame=tag + bytes(34))

    @property
    def control(self):
        return Control.unpack(self.reserved_command)


@dataclass(frozen=True)
class Handshake(Layout):
    FORMAT = "<32s32sBBHI8s32sQH6s"
    nonce: bytes = bytes(32)
    mac: bytes = bytes(32)
    status: int = 0
    version: int = 0
    flags: int = 0
    retry_after_ms: int = 0
    key_id: bytes = bytes(8)
    ephemeral: bytes = bytes(32)
    incarnation: int = 0
    lane: int = 0
    unused: bytes = bytes(6)


@dataclass(frozen=True)
class Control(Layout):
    FORMAT = "<QQB15s32s64s"
    counter: int = 0
    echo: int = 0
    reason: int = 0
    unused: bytes = bytes(15)
    mac: bytes = bytes(32)
    unused_tail: bytes = bytes(64)
