"""Runs the compatibility tests in several processes, because they mostly wait. `.ci/compat` starts this file.

Each worker is this same program, with its number in the environment.
"""

import os
import subprocess
import sys
import unittest
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support import WORKER, WORKER_VARIABLE, WORKERS


class Share(unittest.TestLoader):
    """Loads the tests that belong to this worker."""

    def getTestCaseNames(self, test_class: type[unittest.TestCase]) -> list[str]:
        names = super().getTestCaseNames(test_class)
        return [name for name in names if zlib.crc32(f"{test_class.__name__}.{name}".encode()) % WORKERS == WORKER]


def run_worker(number: int) -> bool:
    """Returns whether the worker's tests pass. Prints its report in one piece."""
    environment = os.environ | {WORKER_VARIABLE: str(number)}
    result = subprocess.run([sys.executable, __file__], env=environment, capture_output=True, text=True, check=False)
    print(result.stdout + result.stderr, flush=True)
    return result.returncode == 0


if __name__ == "__main__":
    if WORKER_VARIABLE in os.environ:
        tests = Share().discover(str(Path(__file__).parent))
        passed = unittest.TextTestRunner().run(tests).wasSuccessful()
    else:
        with ThreadPoolExecutor(WORKERS) as pool:
            results = list(pool.map(run_worker, range(WORKERS)))
        passed = all(results)
    sys.exit(0 if passed else 1)
