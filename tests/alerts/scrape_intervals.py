#!/usr/bin/env python3
"""Checks that each alert with a window gives the same verdict at every usual scrape interval. Needs promtool."""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from itertools import product
from pathlib import Path
from typing import NamedTuple

RULES = Path(__file__).resolve().parents[2] / "deploy/observability/alerts.yml"

# All times are in seconds. Prometheus scrapes every 60 by default, and its Kubernetes operator every 30.
INTERVALS = [15, 30, 60]
STEP = 5
CALM_TIME = 600
TOTAL_TIME = 1800

# Returns a metric's value at a time since the trouble began. Every interval has a scrape at each whole minute.
Signal = Callable[[int], int]


def one_sample(value: int, usual: int = 0) -> Signal:
    return lambda time: value if time == 0 else usual


def lasting(value: int) -> Signal:
    return lambda time: value if time >= 0 else 0


def with_dips(value: int) -> Signal:
    return lambda time: value if time >= 0 and time % 180 != 0 else 0


def per_minute(count: int) -> Signal:
    return lambda time: max(time, 0) * count // 60


class Case(NamedTuple):
    alert: str
    metric: str
    silent: Signal
    firing: Signal
    labels: str = ""


CASES = [
    Case("Backpressure", "backpressure_total", lasting(1000), per_minute(1)),
    Case("BrokenRecord", "broken_records_total", lasting(0), lasting(1)),
    Case("CannotAccept", "accept_errors_total", lasting(0), lasting(1)),
    Case("LinksFlap", "links_ended_total", lasting(2), lasting(4), 'reason="reset"'),
    Case("LinksRenewed", "links_renewed_total", lasting(15), per_minute(3)),
    Case("OtherHistory", "other_history_peers", lasting(0), one_sample(1)),
    Case("OutputDropped", "events_dropped_total", lasting(0), lasting(1)),
    Case("Refused", "handshakes_total", lasting(0), lasting(1), 'status="bad_mac"'),
    Case("ReloadFailed", "reloads_total", lasting(0), lasting(1), 'result="failed"'),
    Case("SlowApplication", "link_waits_for_credit", one_sample(1), with_dips(1)),
    Case("SlowPeer", "link_queue_bytes", one_sample(130 << 20), with_dips(128 << 20)),
    Case("SlowPeer", "link_queue_frames", one_sample(1100), with_dips(1024)),
    Case("Strangers", "closed_unread_total", lasting(200), per_minute(90)),
    Case("Stuck", "healthy", lambda _: 1, one_sample(0, usual=1)),
    Case("WeakerLink", "weaker_links_total", lasting(0), lasting(1)),
]

# The second metric that some of these rules need, with its value.
CONSTANTS = {
    "LinksFlap": ("peer_up", 1),
    "LinksRenewed": ("peer_up", 1),
    "OutputDropped": ("log_lines_dropped_total", 0),
    "Strangers": ("handshakes_broken_total", 0),
}


def alerts_with_a_window() -> set[str]:
    """`last_over_time` does not count, because the number of samples cannot change its result."""
    rules = re.sub(r"(?m)^\s*#.*$", "", RULES.read_text()).split("- alert: Replink")[1:]
    return {rule.split()[0] for rule in rules if re.search(r"(increase|rate|(?<!last)_over_time)\(", rule)}


def scrape(signal: Signal, interval: int, offset: int) -> str:
    """Each scrape comes `offset` after an evaluation of the rules. That decides how many samples a window holds."""
    times = (time - offset - CALM_TIME for time in range(0, TOTAL_TIME, STEP))
    return " ".join(str(signal(time)) if time % interval == 0 else "_" for time in times)


def promtool_test() -> dict[str, object]:
    """Gives each combination an instance of its own, because promtool takes long for each further test."""
    series = []
    checks = []
    for case, must_fire, interval, offset in product(CASES, [False, True], INTERVALS, [0, STEP]):
        instance = f'instance="{case.metric} {must_fire=} {interval=} {offset=}"'
        values = scrape(case.firing if must_fire else case.silent, interval, offset)
        series.append({"series": f"replink_{case.metric}{{{instance}, {case.labels}}}", "values": values})
        if case.alert in CONSTANTS:
            metric, value = CONSTANTS[case.alert]
            series.append({"series": f"replink_{metric}{{{instance}}}", "values": f"{value}x{TOTAL_TIME // STEP}"})
        alerts = f'ALERTS{{alertname="Replink{case.alert}", alertstate="firing", {instance}}}'
        checks.append({
            "expr": f"count(count_over_time({alerts}[1h]))",
            "eval_time": f"{TOTAL_TIME}s",
            "exp_samples": [{"labels": "{}", "value": 1}] if must_fire else [],
        })
    return {"interval": f"{STEP}s", "input_series": series, "promql_expr_test": checks}


def main() -> int:
    unmatched = alerts_with_a_window() ^ {case.alert for case in CASES}
    if unmatched:
        sys.exit(f"CASES must list exactly the alerts that have a window, but differs in {sorted(unmatched)}")
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump({"rule_files": [str(RULES)], "evaluation_interval": "15s", "tests": [promtool_test()]}, file)
        file.flush()
        return subprocess.run(["promtool", "test", "rules", file.name], check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
