"""An independent client of the protocol: python3 tests/interop [REPLINK [SCENARIO...]]

Alone it checks its algorithms and the files of tests/vectors. With the command `replink` it runs its scenarios too.
"""

import argparse
import signal
import sys
import time
from functools import partial

# ruff: noqa: E402
sys.dont_write_bytecode = True  # Set before the imports below, to keep __pycache__ out of the source tree.

import known_answers
import published
import scenarios
from serve import Serve


SECONDS_MAX = 50  # in all: what it starts, it also ends


def too_long(*_):
    raise TimeoutError(f"not done after {SECONDS_MAX} s")


def main():
    options = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    options.add_argument("replink", nargs="?", help="the command to run the scenarios with")
    options.add_argument("scenario", nargs="*", help="only these")
    options.add_argument("--loopback", default="127.0.0.1", help="where all ends listen")
    options = options.parse_args()
    signal.signal(signal.SIGALRM, too_long)
    signal.alarm(SECONDS_MAX)

    published.check()
    print(f"published vectors and {known_answers.check()} known answers hold")
    if options.replink:
        for scenario in scenarios.ALL:
            if not options.scenario or scenario.__name__ in options.scenario:
                start = time.monotonic()
                print(scenario.__name__, end=" ", flush=True)
                scenario(partial(Serve, options.replink, options.loopback))
                print(f"{time.monotonic() - start:.1f} s", flush=True)
        print("all hold")


main()
