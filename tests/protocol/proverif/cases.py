"""The variants of handshake.pv that check.py runs. Each is a list of replacements in the model's text."""

from dataclasses import dataclass

# The queries that are about a variant only. The others are in the model.
QUERIES = {
    "pair-identity": """event(AcceptorVerified(k, view(c, d, a, o, bits(f4, f32, u), r)))
        ==> event(Finished(k, view(c, d, a, o, bits(f4, f32, u), r)))
            || event(PairLeaked(d, a)) || event(PairLeaked(a, d))""",
    "secrecy-without-flag-4": """event(DialerUp(k, view(c, d, a, o, bits(false, f32, u), r), s)) && attacker(s)
        ==> event(CurveBroken)""",
    "later-secrecy": """event(DialerUp(k, view(c, d, a, o, bits(true, f32, u), r), s)) && attacker(s)
        ==> event(CurveBroken)""",
    "quantum-secrecy": """event(DialerUp(k, view(c, d, a, o, bits(true, f32, u), r), s)) && attacker(s)
        ==> event(KemBroken)""",
    "renewal-secrecy-without-flag-4": """event(DialerHolds(k, view(c, d, a, o, bits(false, f32, u), r), s, n))
        && event(AcceptorHolds(k2, t2, s2, n)) && attacker(s) ==> event(CurveBroken)""",
}

WITHOUT_KEM = [("if q then (", "if false then (")]
LEAKS_LATER = [("in(net, =ZERO); event Leaked(k); out(net, k)", "phase 1; out(net, k)")]
UNSEALED = ("fun kemRecordKey(key, bitstring): key.",
            "const PUBLIC: key. letfun kemRecordKey(k: key, to: bitstring) = PUBLIC.")
ONLY_HYBRID = [
    ("let bits(e, q, rest) =", "let (e: bool, q: bool) = (true, true) in let bits(=true, =true, rest) ="),
    (" | !Dialer1 | !Acceptor1", ""),
]
# The attacker chooses both tags, and gets any genuine tag for the asking. That allows all that the protocol does, and
# has fewer branches, which makes the queries about session keys several times faster.
ANY_TAGS = [
    ("let tagA = (if name = NO_RENEWAL then ZERO else tagOf(k, ACCEPTOR, nonceA, name)) in",
     "out(net, nonceA); in(net, tagA: bitstring);"),
    ("let tagD = (", "in(net, chosen: bitstring); let tagD = ("),
    (("if tagA = tagOf(k, ACCEPTOR, nonceA, name) then (event DialerNamed(k, terms, name); "
     "tagOf(k, DIALER, nonceA, name)) else ZERO"), "chosen"),
    ("\nprocess ", ("\nprocess (!in(net, (dir: bitstring, nonce: bitstring, name: bitstring));"
                   " get secrets(k) in out(net, tagOf(k, dir, nonce, name))) | ")),
]
PAIR_SECRETS = [
    ("letfun isValid(k: psk, d: id, a: id) = true.",
     """fun pairSecret(id, id, bitstring): psk [private].
        reduc forall a, b: id, n: bitstring; isValid(pairSecret(a, b, n), a, b) = true;
              forall a, b: id, n: bitstring; isValid(pairSecret(a, b, n), b, a) = true.
        event PairLeaked(id, id)."""),
    ("new k: psk;", "in(net, (one: id, other: id)); new n: bitstring; let k = pairSecret(one, other, n) in"),
    ("event Leaked(k);", "event PairLeaked(one, other);"),
]


# A text in the model, and its replacement.
Change = tuple[str, str]


@dataclass
class Case:
    name: str
    changes: list[Change]
    queries: str  # their names, separated by spaces
    has_attack: bool = False
    # ProVerif builds no trace against a query that orders a leak in time. It only fails to prove it.
    is_traced: bool = True


def attack(name: str, query: str, *changes: Change) -> Case:
    """A control in which ML-KEM plays no part. ProVerif is much faster without it."""
    return Case(name, [*changes, *WITHOUT_KEM], query, has_attack=True)


def quantum_attack(name: str, change: Change) -> Case:
    """A control in which a later leak and a broken X25519 reveal a hybrid key."""
    return Case(name, [change, *ONLY_HYBRID, *LEAKS_LATER], "quantum-secrecy", has_attack=True)


def macs_omit(field: str) -> Change:
    """The MACs cover all fields of a frame except this one."""
    names = "command cluster sender release nonce status chosen kid share incarnation lane tag".split()
    kept = ", ".join(name for name in names if name != field)
    return "covered(f: bitstring) = f.", f"covered(f: bitstring) = let frame({', '.join(names)}) = f in ({kept})."


PROOFS = [
    Case("pair secrets", PAIR_SECRETS, "pair-identity"),
    Case("every secret leaks later", WITHOUT_KEM + LEAKS_LATER, "later-secrecy"),
    Case("every secret leaks later, with ML-KEM", ONLY_HYBRID + LEAKS_LATER, "quantum-secrecy"),
    Case("authentication", [],
         """dialer-agrees acceptor-agrees reject-genuine late-reject-genuine dialer-reject-genuine
            version-1-dialer-agrees version-1-acceptor-agrees can-link-in-version-1 can-reject-late
            renewal-dialer-agrees renewal-acceptor-agrees renewal-same-verdict can-name-a-renewal"""),
    Case("session keys", ANY_TAGS,
         """dialer-secrecy acceptor-secrecy dialer-forward-secrecy acceptor-forward-secrecy can-link-without-a-leak
            hybrid-dialer-forward-secrecy hybrid-acceptor-forward-secrecy hybrid-same-key can-link-hybrid"""),
    Case("names of links", ANY_TAGS, "renewal-one-session renewal-secrecy can-share-a-name"),
]

# The manual states these limits.
LIMITS = [
    attack("a link lacks X25519", "secrecy-without-flag-4", *LEAKS_LATER),
    attack("a link lacks ML-KEM", "quantum-secrecy", *LEAKS_LATER),
    attack("a named link lacks X25519", "renewal-secrecy-without-flag-4"),
]

WEAKENED = [
    attack("the MACs omit the flags", "dialer-agrees", macs_omit("chosen")),
    attack("the MACs omit the sender", "acceptor-agrees", macs_omit("sender")),
    attack("the MACs omit the incarnation", "dialer-agrees", macs_omit("incarnation")),
    attack("the MACs omit the status", "reject-genuine dialer-reject-genuine", macs_omit("status")),
    attack("the MACs omit the nonces", "acceptor-agrees", macs_omit("nonce")),
    attack("the MACs omit the shares", "later-secrecy", macs_omit("share"), *LEAKS_LATER),
    attack("the MACs omit the binding", "dialer-agrees",
           ("bound(binding: bitstring) = binding", "bound(binding: bitstring) = ZERO")),
    attack("the dialer accepts any sender", "dialer-agrees", ("  if sender = a then\n", "")),
    attack("a pair secret is valid for any pair", "pair-identity",
           ("  if isValid(k, d, a) then (* K-3 *)\n", ""), *PAIR_SECRETS),
    attack("a late reject may have any nonce", "late-reject-genuine", ("    if lateNonce = nonceA then\n", "")),
    attack("version 1 has no direction", "version-1-acceptor-agrees",
           ("keyed(macKey1(k), (terms, dir))", "keyed(macKey1(k), terms)")),
    attack("the session key omits X25519", "later-secrecy",
           ("(macKey2(k), transcript, dh)", "(macKey2(k), transcript)"), *LEAKS_LATER),
    attack("the session key omits the secret", "dialer-secrecy", ("(macKey2(k), transcript, dh)", "(transcript, dh)")),
    quantum_attack("the hybrid key omits ML-KEM",
                   ("(first, shared, public, ciphertext)", "(first, public, ciphertext)")),
    quantum_attack("the ML-KEM key comes from the X25519 key", ("new z: kemPrivate;", "let z = kemFrom(y) in")),
    quantum_attack("the KEM records are not sealed", UNSEALED),
    attack("a tag omits the name", "renewal-acceptor-agrees", ("dir, nonceA, name))", "dir, nonceA))")),
    attack("the dialer accepts any tag", "renewal-dialer-agrees",
           ("if tagA = tagOf(k, ACCEPTOR, nonceA, name)", "if tagA <> ZERO")),
    attack("the MACs omit the tag", "renewal-same-verdict", macs_omit("tag")),
    attack("the MACs omit the tag, which has no direction", "renewal-acceptor-agrees",
           macs_omit("tag"), ("(PREDECESSOR, dir, ", "(PREDECESSOR, ")),
    attack("a name comes from the Hello alone", "renewal-secrecy renewal-one-session",
           ("keyed(controlKey(s), LINK_NAME)", "hello")),
    attack("version 1 omits the dialer's nonce", "version-1-dialer-agrees",
           ("(cluster, d, a, nonceD, nonceA, binding) in", "(cluster, d, a, ZERO, nonceA, binding) in")),
    Case("the hybrid key omits the first key",
         [("(first, shared, public,", "(shared, public,"), *ONLY_HYBRID, *ANY_TAGS],
         "dialer-secrecy acceptor-secrecy", has_attack=True),
    Case("the KEM records have a public key", [UNSEALED, *ONLY_HYBRID, *ANY_TAGS],
         "hybrid-same-key", has_attack=True),
    Case("forward secrecy without X25519", [("transcript, dh))", "transcript))"), *WITHOUT_KEM, *ANY_TAGS],
         "dialer-forward-secrecy acceptor-forward-secrecy", has_attack=True, is_traced=False),
    Case("forward secrecy without ML-KEM", [("(first, shared, public,", "(first, public,"), *ONLY_HYBRID, *ANY_TAGS],
         "hybrid-dialer-forward-secrecy hybrid-acceptor-forward-secrecy", has_attack=True, is_traced=False),
]

ALL = LIMITS + WEAKENED + PROOFS
