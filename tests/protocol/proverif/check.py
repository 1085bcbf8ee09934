#!/usr/bin/env python3
"""Runs ProVerif 2.05 on handshake.pv, and on controls: weakened copies in which the proof must fail."""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True  # Set before the import below, to keep __pycache__ out of the source tree.

import cases

MODEL = Path(__file__).with_name("handshake.pv").read_text()
NAMED_QUERY = re.compile(r"^\(\* ([a-z0-9-]+) \*\)\n  (.*?)[;.]\n", re.DOTALL | re.MULTILINE)
QUERIES = dict(NAMED_QUERY.findall(MODEL)) | cases.QUERIES
# A result in parentheses is a remark on the one before it.
RESULT = re.compile(r"^RESULT (?!\().*(is true|is false|cannot be proved)\.$", re.MULTILINE)
SECONDS_MAX = 3600  # for each case, because ProVerif need not terminate


def model_of(case: cases.Case, queries: list[str]) -> str:
    """Return the text of the model with the changes of `case`, and with only these queries."""
    asked = ";\n".join(QUERIES[name] for name in queries)
    model = NAMED_QUERY.sub("", MODEL).replace("\nprocess ", f"{asked}.\nprocess ")
    for old, new in case.changes:
        assert old in model, f"{case.name}: the model does not contain {old!r}"
        model = model.replace(old, new)
    return model


def verdicts(case: cases.Case) -> list[tuple[str, str]]:
    """Return each query of `case` with its verdict. "is false" means that ProVerif has a trace of the attack."""
    queries = case.queries.split()
    with tempfile.NamedTemporaryFile("w", suffix=".pv") as file:
        file.write(model_of(case, queries))
        file.flush()
        done = subprocess.run(["proverif", file.name], capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    found = RESULT.findall(done.stdout)
    if done.returncode or len(found) != len(queries):
        sys.exit(f"ProVerif gave {len(found)} of {len(queries)} results: {done.stdout[-600:]}{done.stderr}")
    return list(zip(queries, found))


def asked_by(selected: list[cases.Case]) -> set[str]:
    return {query for case in selected for query in case.queries.split()}


def check_coverage() -> None:
    """Exit unless every query is asked, and each proved one has a weakened copy, which shows that it can fail."""
    if unasked := set(QUERIES) - asked_by(cases.ALL):
        sys.exit(f"no case asks {sorted(unasked)}")
    # A query that begins with "can-" claims nothing. Its trace shows that the model reaches an event.
    proved = {query for query in asked_by(cases.PROOFS) if not query.startswith("can-")}
    if unchecked := proved - asked_by(cases.WEAKENED):
        sys.exit(f"no weakened copy asks {sorted(unchecked)}; add one to WEAKENED in cases.py")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="a regular expression that selects cases by name")
    pattern = parser.parse_args().pattern
    check_coverage()
    passed = []
    for case in cases.ALL:
        if not re.search(pattern, case.name):
            continue
        for query, verdict in verdicts(case):
            expected = "is false" if case.has_attack or query.startswith("can-") else "is true"
            passed.append(verdict == expected or (not case.is_traced and verdict == "cannot be proved"))
            kind = "control" if case.has_attack else "proof"
            print("ok  " if passed[-1] else "FAIL", f"{kind}: {case.name}: {query} {verdict}", flush=True)
    print(f"{sum(passed)} of {len(passed)} as expected, in {os.times().children_user:.0f} s of CPU time")
    sys.exit(0 if passed and all(passed) else 1)


main()
