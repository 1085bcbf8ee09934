"""Checks this client's BLAKE3, X25519 and AEGIS-128X2 against their published test vectors."""

import aegis
import blake3
from x25519 import x25519

# From BLAKE3's test_vectors.json: the input length, then the hash, the keyed hash and the derived key.
BLAKE3 = """
0 af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262
  92b2b75604ed3c761f9d6f62392c8a9227ad0ea3f09573e783f1498a4ed60d26
  2cc39783c223154fea8dfb7c1b1660f2ac2dcbd1c1de8277b0b0dd39b7e50d7d
1 2d3adedff11b61f14c886e35afa036736dcd87a74d27b5c1510225d0f592e213
  6d7878dfff2f485635d39013278ae14f1454b8c0a3a2d34bc1ab38228a80c95b
  b3e2e340a117a499c6cf2398a19ee0d29cca2bb7404c73063382693bf66cb06c
1023 10108970eeda3eb932baac1428c7a2163b0e924c9a9e25b35bba72b28f70bd11
  c951ecdf03288d0fcc96ee3413563d8a6d3589547f2c2fb36d9786470f1b9d6e
  74a16c1c3d44368a86e1ca6df64be6a2f64cce8f09220787450722d85725dea5
1024 42214739f095a406f3fc83deb889744ac00df831c10daa55189b5d121c855af7
  75c46f6f3d9eb4f55ecaaee480db732e6c2105546f1e675003687c31719c7ba4
  7356cd7720d5b66b6d0697eb3177d9f8d73a4a5c5e968896eb6a689684302706
1025 d00278ae47eb27b34faecf67b4fe263f82d5412916c1ffd97c8cb7fb814b8444
  357dc55de0c7e382c900fd6e320acc04146be01db6a8ce7210b7189bd664ea69
  effaa245f065fbf82ac186839a249707c3bddf6d3fdda22d1b95a3c970379bcb
3073 7124b49501012f81cc7f11ca069ec9226cecb8a2c850cfe644e327d22d3e1cd3
  68dede9bef00ba89e43f31a6825f4cf433389fedae75c04ee9f0cf16a427c95a
  72613c9ec9ff7e40f8f5c173784c532ad852e827dba2bf85b2ab4b76f7079081
5121 628bd2cb2004694adaab7bbd778a25df25c47b9d4155a55f8fbd79f2fe154cff
  6ccf1c34753e7a044db80798ecd0782a8f76f33563accaddbfbb2e0ea4b2d024
  b07f01e518e702f7ccb44a267e9e112d403a7b3f4883a47ffbed4b48339b3c34
"""

# RFC 7748, section 5.2: scalar, coordinate and result, twice. Section 6.1: private keys, public keys, shared secret.
X25519 = """
a546e36bf0527c9d3b16154b82465edd62144c0ac1fc5a18506a2244ba449ac4
e6db6867583030db3594c1a424b15f7c726624ec26b3353b10a903a6d0ab1c4c
c3da55379de9c6908e94ea4df28d084f32eccf03491c71f754b4075577a28552
4b66e9d4d1b4673c5ad22691957d6af5c11b6421e0ea01d42ca4169e7918ba0d
e5210f12786811d3f4b7959d0538ae2c31dbe7106fc03c3efc4cd549c715a493
95cbde9476e8907d7aade45cb4b873f88b595a68799fa152e6f8f7647aac7957
77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a
5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb
8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a
de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f
4a5d9d5ba4ce2de1728e3bf480350f25e07e21c947d19e3376f09b3c1e161742
"""

# The draft of RFC 10032, AEGIS-128X2 test vectors 1 and 2: ciphertext and tag.
AEGIS_EMPTY = "63117dc57756e402819a82e13eca8379"
AEGIS_MESSAGE = """
5795544301997f93621b278809d6331b3bfa6f18e90db12c4aa35965b5e98c5fc6fb4e54bcb6111842c20637252eff74
7cb3a8f85b37de80919a589fe0f24872bc926360696739e05520647e390989e1eb5fd42f99678a0276a498f8c454761c
9d6aacb647ad56be62b29c22cd4b5761b38f43d5a5ee062f1aebc200804f405cab637f2adebb6d77
"""


def check():
    """Check every vector. Raises AssertionError on a mismatch."""
    words = BLAKE3.split()
    for at in range(0, len(words), 4):
        message = bytes(index % 251 for index in range(int(words[at])))
        key, context = b"whats the Elvish word for friend", b"BLAKE3 2019-12-27 16:29:52 test vectors context"
        answers = blake3.hash(message), blake3.keyed(key, message), blake3.derive(context, message)
        assert [answer.hex() for answer in answers] == words[at + 1:at + 4], f"BLAKE3 of {len(message)} bytes"

    values = [bytes.fromhex(line) for line in X25519.split()]
    assert x25519(values[0], values[1]) == values[2]
    assert x25519(values[3], values[4]) == values[5]
    one, other, one_share, other_share, shared = values[6:]
    assert (x25519(one), x25519(other)) == (one_share, other_share)
    assert x25519(one, other_share) == x25519(other, one_share) == shared

    key, nonce = bytes(range(16)), bytes(range(16, 32))
    message, associated = bytes([4, 5, 6, 7]) * 30, bytes([1, 2, 3, 4]) * 2
    assert aegis.seal(key, nonce, b"").hex() == AEGIS_EMPTY
    sealed = aegis.seal(key, nonce, message, associated)
    assert sealed.hex() == "".join(AEGIS_MESSAGE.split())
    assert aegis.open(key, nonce, sealed, associated) == message
    for at in (0, len(message) - 1, len(message), len(sealed) - 1):
        changed = sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1:]
        assert aegis.open(key, nonce, changed, associated) is None, f"a change to byte {at} was not detected"
