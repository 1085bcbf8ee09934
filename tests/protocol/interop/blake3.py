"""BLAKE3 in pure Python, written from its specification: hash, keyed hash and key derivation, with 32-byte output."""

INITIAL = (0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19)
PERMUTATION = (2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8)
MIXED = ((0, 4, 8, 12), (1, 5, 9, 13), (2, 6, 10, 14), (3, 7, 11, 15),
         (0, 5, 10, 15), (1, 6, 11, 12), (2, 7, 8, 13), (3, 4, 9, 14))
CHUNK_BYTES = 1024
BLOCK_BYTES = 64

CHUNK_START, CHUNK_END, PARENT, ROOT = 1, 2, 4, 8
KEYED, DERIVE_CONTEXT, DERIVE_MATERIAL = 16, 32, 64


def hash(message):
    return _tree(message, INITIAL, 0)


def keyed(key, message):
    return _tree(message, _words(key), KEYED)


def derive(context, material):
    return _tree(material, _words(_tree(context, INITIAL, DERIVE_CONTEXT)), DERIVE_MATERIAL)


def _tree(message, key, mode):
    chunks = [message[at:at + CHUNK_BYTES] for at in range(0, len(message), CHUNK_BYTES)] or [b""]
    root = _subtree(chunks, 0, key, mode)
    return b"".join(word.to_bytes(4, "little") for word in _compress(*root[:4], root[4] | ROOT))


def _subtree(chunks, first, key, mode):
    """Return the arguments of the subtree's last compression. The caller runs it, adding ROOT if this is the root."""
    if len(chunks) == 1:
        return _chunk(chunks[0], first, key, mode)
    left = 1 << (len(chunks) - 1).bit_length() - 1  # the largest power of two below len(chunks)
    children = _subtree(chunks[:left], first, key, mode), _subtree(chunks[left:], first + left, key, mode)
    return key, [word for child in children for word in _compress(*child)], 0, BLOCK_BYTES, mode | PARENT


def _chunk(chunk, number, value, mode):
    blocks = [chunk[at:at + BLOCK_BYTES] for at in range(0, len(chunk), BLOCK_BYTES)] or [b""]
    start = CHUNK_START
    for block in blocks[:-1]:
        value = _compress(value, _words(block), number, BLOCK_BYTES, mode | start)
        start = 0
    last = blocks[-1]
    return value, _words(last.ljust(BLOCK_BYTES, b"\0")), number, len(last), mode | start | CHUNK_END


def _compress(value, message, counter, length, flags):
    state = [*value, *INITIAL[:4], counter & 0xFFFFFFFF, counter >> 32, length, flags]
    for _ in range(7):
        for step, (a, b, c, d) in enumerate(MIXED):
            va, vb, vc, vd = state[a], state[b], state[c], state[d]
            for word, one, other in ((message[2 * step], 16, 12), (message[2 * step + 1], 8, 7)):
                va = va + vb + word & 0xFFFFFFFF
                vd ^= va
                vd = (vd >> one | vd << 32 - one) & 0xFFFFFFFF
                vc = vc + vd & 0xFFFFFFFF
                vb ^= vc
                vb = (vb >> other | vb << 32 - other) & 0xFFFFFFFF
            state[a], state[b], state[c], state[d] = va, vb, vc, vd
        message = [message[index] for index in PERMUTATION]
    return [state[index] ^ state[index + 8] for index in range(8)]


def _words(data):
    return [int.from_bytes(data[at:at + 4], "little") for at in range(0, len(data), 4)]
