"""ML-KEM-768 (FIPS 203) in pure Python. For tests only: it is not constant-time."""

from hashlib import sha3_256, sha3_512, shake_128, shake_256

Q, RANK = 3329, 3
KEY_BYTES, CIPHERTEXT_BYTES = 1184, 1088
ZETAS = [pow(17, int(f"{index:07b}"[::-1], 2), Q) for index in range(128)]
GAMMAS = [17 * zeta * zeta % Q for zeta in ZETAS]


class KeyPair:
    """The key pair of the 64-byte seed `d || z`. `public` is the encapsulation key."""

    def __init__(self, seed):
        expanded = sha3_512(seed[:32] + bytes([RANK])).digest()
        rho, sigma = expanded[:32], expanded[32:]
        self.rejection = seed[32:]
        self.secret = [_ntt(_noise(sigma, index)) for index in range(RANK)]
        rows = [_add(_dot(row, self.secret), _ntt(_noise(sigma, RANK + index)))
                for index, row in enumerate(_matrix(rho))]
        self.public = b"".join(_encode(row, 12) for row in rows) + rho

    def decapsulate(self, ciphertext):
        u = [_ntt(_decompress(ciphertext[at:at + 320], 10)) for at in range(0, 960, 320)]
        mask = _inverse_ntt(_dot(self.secret, u))
        message = _compress(_add(_decompress(ciphertext[960:], 4), [-value for value in mask]), 1)
        shared, expected = encapsulate(self.public, message)
        return shared if expected == ciphertext else shake_256(self.rejection + ciphertext).digest(32)


def encapsulate(public, message):
    """Return the shared secret and the ciphertext for the 32 random bytes `message`."""
    rows = [_decode(public[at:at + 384], 12) for at in range(0, 1152, 384)]
    assert len(public) == KEY_BYTES and max(map(max, rows)) < Q, "the key fails the checks of section 7.2"
    expanded = sha3_512(message + sha3_256(public).digest()).digest()
    shared, coins = expanded[:32], expanded[32:]
    y = [_ntt(_noise(coins, index)) for index in range(RANK)]
    u = [_add(_inverse_ntt(_dot(column, y)), _noise(coins, RANK + index))
         for index, column in enumerate(zip(*_matrix(public[1152:])))]
    v = _add(_inverse_ntt(_dot(rows, y)), _noise(coins, 2 * RANK), _decompress(message, 1))
    return shared, b"".join(_compress(part, 10) for part in u) + _compress(v, 4)


def _encode(values, bits):
    return sum(value << bits * at for at, value in enumerate(values)).to_bytes(32 * bits, "little")


def _decode(data, bits):
    number = int.from_bytes(data, "little")
    return [number >> at & (1 << bits) - 1 for at in range(0, 8 * len(data), bits)]


def _compress(values, bits):
    return _encode([((value << bits) + Q // 2) // Q % (1 << bits) for value in values], bits)


def _decompress(data, bits):
    return [(value * Q + (1 << bits - 1)) >> bits for value in _decode(data, bits)]


def _matrix(rho):
    def uniform(seed):
        # Of 560 candidates, fewer than 256 are below Q with a probability under 2^-256.
        return [value for value in _decode(shake_128(seed).digest(840), 12) if value < Q][:256]

    return [[uniform(rho + bytes([column, row])) for column in range(RANK)] for row in range(RANK)]


def _noise(seed, number):
    nibbles = _decode(shake_256(seed + bytes([number])).digest(128), 4)
    return [(bits & 1) + (bits >> 1 & 1) - (bits >> 2 & 1) - (bits >> 3) for bits in nibbles]


def _add(*polynomials):
    return [sum(values) % Q for values in zip(*polynomials)]


def _dot(one, other):
    return _add(*map(_multiply, one, other))


def _multiply(f, g):
    product = []
    for at, gamma in zip(range(0, 256, 2), GAMMAS):
        product += [f[at] * g[at] + f[at + 1] * g[at + 1] * gamma, f[at] * g[at + 1] + f[at + 1] * g[at]]
    return product


def _ntt(values):
    f, zetas = list(values), iter(ZETAS[1:])
    for length in (128, 64, 32, 16, 8, 4, 2):
        for start in range(0, 256, 2 * length):
            zeta = next(zetas)
            for at in range(start, start + length):
                twisted = zeta * f[at + length]
                f[at], f[at + length] = (f[at] + twisted) % Q, (f[at] - twisted) % Q
    return f


def _inverse_ntt(values):
    f, zetas = list(values), reversed(ZETAS)
    for length in (2, 4, 8, 16, 32, 64, 128):
        for start in range(0, 256, 2 * length):
            zeta = next(zetas)
            for at in range(start, start + length):
                f[at], f[at + length] = f[at] + f[at + length], zeta * (f[at + length] - f[at]) % Q
    scale = pow(128, -1, Q)
    return [value * scale % Q for value in f]
