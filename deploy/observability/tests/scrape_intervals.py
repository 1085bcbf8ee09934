#!/usr/bin/env python3
"""Checks each alert's verdict at every usual scrape interval, with one scrape that fails. Needs promtool."""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from itertools import product
from pathlib import Path
from typing import NamedTuple

RULES = Path(__file__).resolve().parents[1] / "alerts.yml"

# All times are in seconds. Prometheus scrapes every 60 by default, and its Kubernetes operator every 30.
INTERVALS = [15, 30, 60]
STEP = 5
CALM_TIME = 600
TOTAL_TIME = 1800
# The time of the failed scrape, since the trouble began. It restarts each `for`, so it leaves time for the longest.
FAILURE_TIME = 420

# Returns a metric's value at a time since the trouble began. Every interval has a scrape at each whole minute.
Signal = Callable[[int], int | str]

# What Prometheus records for a series that a scrape no longer finds.
STALE = "stale"


def always(value: int) -> Signal:
    return lambda _: value


def one_sample(value: int | str, usual: int = 0) -> Signal:
    return lambda time: value if time == 0 else usual


def lasting(value: int | str, usual: int = 0) -> Signal:
    return lambda time: value if time >= 0 else usual


def with_dips(value: int) -> Signal:
    return lambda time: value if time >= 0 and time % 180 != 0 else 0


def per_minute(count: int) -> Signal:
    return lambda time: max(time, 0) * count // 60


def with_failed_scrape(metric: str, signal: Signal) -> Signal:
    failed: int | str = 0 if metric == "up" else STALE
    return lambda time: failed if time == FAILURE_TIME else signal(time)


class Case(NamedTuple):
    alert: str
    metric: str
    silent: Signal
    firing: Signal | None
    labels: str = ""
    # The other metric that the rule needs, with its constant value.
    constant: tuple[str, int] | None = None


CASES = [
    Case("AllGone", "replink_build_info", one_sample(STALE, usual=1), lasting(STALE, usual=1)),
    Case("Backpressure", "replink_backpressure_total", lasting(1000), per_minute(1)),
    Case("BrokenRecord", "replink_broken_records_total", always(0), lasting(1)),
    Case("CannotAccept", "replink_accept_errors_total", always(0), lasting(1)),
    Case("FilesShort", "process_open_fds", one_sample(90), lasting(90), constant=("process_max_fds", 100)),
    Case("FramesNotTaken", "replink_peer_frame_wait_seconds", lasting(59), one_sample(61)),
    Case("Gone", "up", one_sample(0, usual=1), lasting(0, usual=1)),
    Case("LinksFlap", "replink_links_ended_total", lasting(2), lasting(4), 'reason="reset"', ("replink_peer_up", 1)),
    Case("LinksRenewed", "replink_links_renewed_total", lasting(15), per_minute(3), constant=("replink_peer_up", 1)),
    Case("NotAuthenticated", "replink_unauthenticated_links", always(0), one_sample(1)),
    Case("NotReady", "replink_ready", one_sample(0, usual=1), lasting(0, usual=1)),
    Case("NotSealed", "replink_links", one_sample(1), lasting(1), constant=("replink_sealed_links", 0)),
    Case("OtherHistory", "replink_other_history_peers", always(0), one_sample(1)),
    Case("OutputDropped", "replink_events_dropped_total", always(0), lasting(1),
         constant=("replink_log_lines_dropped_total", 0)),
    Case("PeerDown", "replink_peer_up", one_sample(0, usual=1), lasting(0, usual=1)),
    Case("PortOpen", "replink_security_findings", always(0), one_sample(1), 'kind="migrating"'),
    Case("Refused", "replink_handshakes_total", always(0), lasting(1), 'status="bad_mac"'),
    Case("ReloadFailed", "replink_last_reload_successful", always(1), one_sample(0)),
    # It fires only after a day, which alerts_test.yml covers.
    Case("RotationUnfinished", "replink_key_links", always(0), None, 'offered="false"'),
    Case("SlowApplication", "replink_link_waits_for_credit", one_sample(1), with_dips(1)),
    Case("SlowPeer", "replink_link_queue_bytes", one_sample(130 << 20), with_dips(128 << 20)),
    Case("SlowPeer", "replink_link_queue_frames", one_sample(1100), with_dips(1024)),
    Case("Strangers", "replink_closed_unread_total", lasting(200), per_minute(90),
         constant=("replink_handshakes_broken_total", 0)),
    Case("Stuck", "replink_healthy", always(1), one_sample(0, usual=1)),
    Case("WeakerLink", "replink_weaker_links_total", always(0), lasting(1)),
]


def scrape(signal: Signal, interval: int, offset: int) -> str:
    """Each scrape comes `offset` after an evaluation of the rules. That decides how many samples a window holds."""
    times = (time - offset - CALM_TIME for time in range(0, TOTAL_TIME, STEP))
    return " ".join(str(signal(time)) if time % interval == 0 else "_" for time in times)


def target_metrics(case: Case, signal: Signal) -> dict[str, Signal]:
    """Returns all metrics of a replica whose `case.metric` follows `signal`."""
    metrics = {"up": always(1), "replink_build_info": always(1), case.metric: signal}
    if case.constant:
        metric, value = case.constant
        metrics[metric] = always(value)
    return metrics


def promtool_test() -> dict[str, object]:
    """Gives each combination a job of its own, because promtool takes long for each further test."""
    series = []
    checks = []
    for (index, case), must_fire, interval, offset in product(enumerate(CASES), [False, True], INTERVALS, [0, STEP]):
        trouble = case.firing if must_fire else case.silent
        if trouble is None:
            continue
        job = f'job="{index} {case.metric} {must_fire=} {interval=} {offset=}"'
        for metric, signal in target_metrics(case, trouble).items():
            labels = case.labels if metric == case.metric else ""
            values = scrape(with_failed_scrape(metric, signal), interval, offset)
            series.append({"series": f'{metric}{{{job}, instance="a", {labels}}}', "values": values})
        alerts = f'ALERTS{{alertname="Replink{case.alert}", alertstate="firing", {job}}}'
        checks.append({
            "expr": f"count(count_over_time({alerts}[1h]))",
            "eval_time": f"{TOTAL_TIME}s",
            "exp_samples": [{"labels": "{}", "value": 1}] if must_fire else [],
        })
    return {"interval": f"{STEP}s", "input_series": series, "promql_expr_test": checks}


def main() -> int:
    unmatched = set(re.findall(r"- alert: Replink(\w+)", RULES.read_text())) ^ {case.alert for case in CASES}
    if unmatched:
        sys.exit(f"CASES must list exactly the alerts of {RULES.name}, but differs in {sorted(unmatched)}")
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump({"rule_files": [str(RULES)], "evaluation_interval": "15s", "tests": [promtool_test()]}, file)
        file.flush()
        return subprocess.run(["promtool", "test", "rules", file.name], check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
