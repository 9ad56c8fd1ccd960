"""
Find the alerts that would fire if real members went on for 20 minutes as they do now.

Two scrapes give each counter's rate and each gauge's value. promtool evaluates the rules on series that
continue in that way, so a test need not wait for a rule's duration.
"""

import re
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple
from urllib.request import urlopen

import yaml
from prometheus_client.parser import text_string_to_metric_families

from tests.interop.containers import DEPLOY
from tests.interop.servers import CALL_SECONDS_MAX, Server

RULES_FILE = DEPLOY / "alerts.yaml"
CALLS_FAILING = "TwistedetcdCallsFailing"
WATCHES_LATE = "TwistedetcdWatchesLate"
CORE_SATURATED = "TwistedetcdCoreSaturated"
CALLS_SLOW = "TwistedetcdCallsSlow"
CLIENTS_REJECTED = "TwistedetcdClientsRejected"
OVERLOADED = "TwistedetcdOverloaded"
RESTARTING = "TwistedetcdMemberRestarting"
SYMPTOM_ALERTS = {CALLS_FAILING, CALLS_SLOW, WATCHES_LATE, CORE_SATURATED}
MINUTES = 20


class Scrape(NamedTuple):
    """A member's metrics at one time, by series. Histograms are among the counters."""

    seconds: float
    counters: dict[str, float]
    gauges: dict[str, float]


def format_series(name: str, labels: Mapping[str, str]) -> str:
    return name + "{" + ",".join(f'{label}="{value}"' for label, value in labels.items()) + "}"


def scrape(server: Server) -> Scrape:
    return scrape_url(f"http://{server.endpoint}")


def scrape_url(url: str) -> Scrape:
    with urlopen(f"{url}/metrics", timeout=CALL_SECONDS_MAX) as response:
        return parse_scrape(time.monotonic(), response.read().decode())


def parse_scrape(seconds: float, text: str) -> Scrape:
    found = Scrape(seconds, counters={}, gauges={"up{}": 1})
    for family in text_string_to_metric_families(text):
        values = found.gauges if family.type == "gauge" else found.counters
        for sample in family.samples:
            values[format_series(sample.name, sample.labels)] = sample.value
    return found


def extend(before: Scrape, after: Scrape) -> Iterator[tuple[str, str]]:
    """Yield each series with its value for each minute, in promtool's notation."""
    minutes = (after.seconds - before.seconds) / 60
    for series, value in after.gauges.items():
        yield series, f"{value:f}+0x{MINUTES}"
    for series, value in after.counters.items():
        step = (value - before.counters.get(series, 0)) / minutes
        yield series, f"{value:f}+{step:f}x{MINUTES}"


def find_firing_alerts(
    before: Mapping[str, Scrape], after: Mapping[str, Scrape], test_file: Path
) -> set[str]:
    """Return the alerts' names, given two scrapes by member name. promtool's input goes to ``test_file``."""
    series_by_member = {name: dict(extend(before[name], after[name])) for name in after}
    return evaluate_rules(series_by_member, MINUTES, test_file)


def evaluate_rules(
    series_by_member: Mapping[str, Mapping[str, str]], minutes: int, test_file: Path
) -> set[str]:
    """Return the alerts that fire at any time, given each series with its value for each minute."""
    words_of_rules = set(re.findall(r"\w+", RULES_FILE.read_text()))
    inputs = [
        {"series": series.replace("{", f'{{job="etcd",instance="{name}",', 1), "values": values}
        for name, values_by_series in series_by_member.items()
        for series, values in values_by_series.items()
        if series.partition("{")[0] in words_of_rules
    ]
    # promtool prints a query's result only if the result is unexpected, so expect no alert.
    fired = f'max_over_time(ALERTS{{alertstate="firing"}}[{minutes}m])'
    query = {"expr": fired, "eval_time": f"{minutes}m", "exp_samples": []}
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [query]}
    test_file.write_text(yaml.safe_dump({"rule_files": [str(RULES_FILE)], "tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", test_file], capture_output=True, text=True)
    output = done.stdout + done.stderr
    alerts = set(re.findall(r'alertname=\\?"(\w+)', output))
    assert alerts or done.returncode == 0, output
    return alerts
