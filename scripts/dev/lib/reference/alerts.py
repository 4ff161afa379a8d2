"""The page of alerts, from the shipped rules for Prometheus.

Each rule starts with a comment ``# Fires when …``, which says its condition in words.
The files are read line by line, because a YAML parser drops comments.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from reference import markdown

FILES = ("deploy/alerts.yml", "deploy/site/site-alerts.yml")
STEPS = "buildbot/monitoring.md"
"""The page that has a section with steps for some alerts."""
INTRODUCTION = """\
These are the alerts of the shipped rules for Prometheus.
[Metrics](metrics.md#alerts) says how to scrape the nodes and load the rules.
An alert fires once its condition has held for the time in the column *after*."""
GROUPS = {
    "holdfast-cluster": ("The cluster", ""),
    "holdfast-node": ("One node", ""),
    "holdfast-changesources": (
        "Change sources",
        "These alerts cover [only sources that a daemon has owned for some time]"
        "(metrics.md#alerts-for-change-sources).",
    ),
    "holdfast-buildbot": ("Buildbot", "Each of these alerts links to its steps."),
    "holdfast-site": (
        "Buildbot on three machines",
        f"They need [the site's own scrape jobs](../{STEPS}#alerts-of-three-machines).",
    ),
}
"""The heading of each group of rules, and a remark on it."""
COLUMNS = ("alert", "fires when", "after", "severity", "what to do")
UNITS = {"s": "s", "m": "min", "h": "h"}


def page(docs: Path) -> Iterator[str]:
    """Yields the blocks of the page. Exits if a rule lacks a part that its row needs."""
    yield "# Alerts"
    yield INTRODUCTION
    # A section with steps begins with the name of its alert.
    sections = re.findall(r"(?m)^### (.+)\n\n`(\w+)`:", (docs / STEPS).read_text("utf-8"))
    links = {name: f"../{STEPS}#{markdown.anchor(heading)}" for heading, name in sections}
    for file in FILES:
        for group in re.split(r"(?m)^ *- name: ", (docs / file).read_text("utf-8"))[1:]:
            name = group.partition("\n")[0]
            if name not in GROUPS:
                sys.exit(f"docs/{file}: add the group {name} to GROUPS in {__file__}")
            heading, remark = GROUPS[name]
            yield f"## {heading}"
            yield f"The rules are in [{Path(file).name}](../{file}).\n{remark}".strip()
            rules = re.split(r"(?m)^ *- (?=alert: |record: )", group)
            rows = [_row(rule, links) for rule in rules if rule.startswith("alert: ")]
            yield markdown.table(COLUMNS, rows)


def _row(rule: str, links: dict[str, str]) -> list[str]:
    name = rule.split()[1]

    def line(pattern: str, example: str) -> re.Match[str]:
        found = re.search(rf"(?m)^ +{pattern}$", rule)
        return found or sys.exit(f"the alert {name} needs a line such as: {example}")

    condition = line(r"# Fires when (.+)\.", "# Fires when a node is down.")[1]
    number, unit = line(r"for: (\d+)([smh])", "for: 5m").groups()
    severity = line(r"labels: \{severity: (\w+)\}", "labels: {severity: warning}")[1]
    remedy = line(r"help: (.+)", "help: Start the node.")[1]
    return [
        f"[`{name}`]({links[name]})" if name in links else f"`{name}`",
        markdown.escaped(condition),
        f"{number} {UNITS[unit]}",
        severity,
        markdown.escaped(remedy),
    ]
