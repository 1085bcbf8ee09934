"""X25519 (RFC 7748) in pure Python. For tests only: it is not constant-time."""

PRIME = 2**255 - 19
BASE = (9).to_bytes(32, "little")


def x25519(private, share=BASE):
    """Return the secret shared with the owner of `share`, or by default the public key of `private`."""
    scalar = int.from_bytes(private, "little") & ~7 & (1 << 254) - 1 | 1 << 254
    x1 = int.from_bytes(share, "little") & (1 << 255) - 1
    x2, z2, x3, z3 = 1, 0, x1, 1
    swapped = 0
    for at in reversed(range(255)):
        bit = scalar >> at & 1
        if bit != swapped:
            x2, z2, x3, z3 = x3, z3, x2, z2
        swapped = bit
        plus, minus = x2 + z2, x2 - z2
        plus_squared, minus_squared = plus * plus % PRIME, minus * minus % PRIME
        difference = plus_squared - minus_squared
        crossed, uncrossed = (x3 - z3) * plus % PRIME, (x3 + z3) * minus % PRIME
        x3, z3 = (crossed + uncrossed) ** 2 % PRIME, x1 * (crossed - uncrossed) ** 2 % PRIME
        x2, z2 = plus_squared * minus_squared % PRIME, difference * (plus_squared + 121665 * difference) % PRIME
    if swapped:
        x2, z2 = x3, z3
    return (x2 * pow(z2, PRIME - 2, PRIME) % PRIME).to_bytes(32, "little")
