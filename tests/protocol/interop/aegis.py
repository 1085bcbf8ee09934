"""AEGIS-128X2 (RFC 10032) with 16-byte tags, in pure Python. For tests only: it is slow and not constant-time."""

import hmac

RATE_BYTES = 64
FIBONACCI = bytes.fromhex("000101020305080d1522375990e97962"), bytes.fromhex("db3d18556dc22ff12011314273b528dd")


def _tables():
    """Build the AES T-tables: for each row, SubBytes and MixColumns of every byte value, as a 32-bit column."""
    double = [value << 1 ^ (0x11B if value & 0x80 else 0) for value in range(256)]
    power, logarithm, value = [], [0] * 256, 1
    for exponent in range(255):
        power.append(value)
        logarithm[value] = exponent
        value ^= double[value]  # times 3
    tables = [[], [], [], []]
    for value in range(256):
        inverse = power[-logarithm[value] % 255] if value else 0
        rotated = inverse * 0x101
        box = 0x63
        for by in (0, 4, 5, 6, 7):
            box ^= rotated >> by & 0xFF
        column = double[box] | box << 8 | box << 16 | (double[box] ^ box) << 24
        for row in range(4):
            shift = 8 * row
            tables[row].append((column << shift | column >> 32 - shift) & 0xFFFFFFFF)
    return tables


ROW0, ROW1, ROW2, ROW3 = _tables()


def _aes_round(block, key):
    """Apply one AES round. The block and the key are 128-bit little-endian integers."""
    b = block.to_bytes(16, "little")
    return key ^ (
        (ROW0[b[0]] ^ ROW1[b[5]] ^ ROW2[b[10]] ^ ROW3[b[15]])
        | (ROW0[b[4]] ^ ROW1[b[9]] ^ ROW2[b[14]] ^ ROW3[b[3]]) << 32
        | (ROW0[b[8]] ^ ROW1[b[13]] ^ ROW2[b[2]] ^ ROW3[b[7]]) << 64
        | (ROW0[b[12]] ^ ROW1[b[1]] ^ ROW2[b[6]] ^ ROW3[b[11]]) << 96
    )


class _State:
    def __init__(self, key, nonce):
        key, nonce, c0, c1 = (int.from_bytes(value, "little") for value in (key, nonce, *FIBONACCI))
        self.lanes = [[key ^ nonce, c1, c0, c1, key ^ nonce, key ^ c0, key ^ c1, key ^ c0] for _ in range(2)]
        for _ in range(10):
            for lane, context in zip(self.lanes, (0x0100, 0x0101)):
                lane[3] ^= context
                lane[7] ^= context
            self.update((nonce, nonce), (key, key))

    def update(self, first, second):
        for at, (v0, v1, v2, v3, v4, v5, v6, v7) in enumerate(self.lanes):
            self.lanes[at] = [
                _aes_round(v7, v0 ^ first[at]), _aes_round(v0, v1), _aes_round(v1, v2), _aes_round(v2, v3),
                _aes_round(v3, v4 ^ second[at]), _aes_round(v4, v5), _aes_round(v5, v6), _aes_round(v6, v7),
            ]

    def absorb(self, block):
        words = [int.from_bytes(block[at:at + 16], "little") for at in range(0, RATE_BYTES, 16)]
        self.update(words[:2], words[2:])

    def stream(self):
        """Return the next 64 bytes of keystream."""
        return b"".join(word.to_bytes(16, "little") for word in (
            *(v[6] ^ v[1] ^ v[2] & v[3] for v in self.lanes), *(v[2] ^ v[5] ^ v[6] & v[7] for v in self.lanes)))

    def tag(self, associated_bytes, message_bytes):
        lengths = associated_bytes * 8 | message_bytes * 8 << 64
        last = [lane[2] ^ lengths for lane in self.lanes]
        for _ in range(7):
            self.update(last, last)
        tag = 0
        for lane in self.lanes:
            for word in lane[:7]:
                tag ^= word
        return tag.to_bytes(16, "little")


def seal(key, nonce, message, associated=b""):
    """Return the ciphertext followed by its tag."""
    return _run(key, nonce, message, associated, opening=False)


def open(key, nonce, sealed, associated=b""):
    """Return the plaintext, or None if the tag does not verify."""
    opened = _run(key, nonce, sealed[:-16], associated, opening=True)
    return opened[:-16] if hmac.compare_digest(opened[-16:], sealed[-16:]) else None


def _run(key, nonce, data, associated, opening):
    state = _State(key, nonce)
    for at in range(0, len(associated), RATE_BYTES):
        state.absorb(associated[at:at + RATE_BYTES].ljust(RATE_BYTES, b"\0"))
    out = []
    for at in range(0, len(data), RATE_BYTES):
        block = data[at:at + RATE_BYTES]
        done = bytes(one ^ other for one, other in zip(block, state.stream()))
        state.absorb((done if opening else block).ljust(RATE_BYTES, b"\0"))
        out.append(done)
    return b"".join(out) + state.tag(len(associated), len(data))
