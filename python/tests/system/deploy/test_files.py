"""The dashboard queries metrics that nodes export."""

from __future__ import annotations

import http.client
import json
import pathlib
import re
import subprocess

from tests.support.checkout import ROOT
from tests.support.cluster import Cluster
from tests.support.scale import HANG


def queries() -> list[str]:
    """The dashboard's queries, as Grafana sends them."""
    dashboard = json.loads((ROOT / "docs/deploy/grafana.json").read_text())
    panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
    assert all(panel["targets"] for panel in panels)
    found = [target["expr"] for panel in panels for target in panel["targets"]]
    assert found
    return [query.replace("$__rate_interval", "1m") for query in found]


def test_dashboard_queries_are_promql(tmp_path: pathlib.Path) -> None:
    rules = [{"record": f"query:{nth}", "expr": query} for nth, query in enumerate(queries())]
    file = tmp_path / "rules.yml"
    file.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    subprocess.run(["promtool", "check", "rules", file], check=True)


def test_dashboard_names_exported_metrics_of_one_cluster(cluster: Cluster) -> None:
    connection = http.client.HTTPConnection(cluster.endpoints[0], timeout=HANG)
    connection.request("GET", "/metrics")
    page = connection.getresponse().read().decode()
    connection.close()
    suffixes = {"gauge": [""], "counter": ["_total"], "histogram": ["_bucket", "_count", "_sum"]}
    families = re.findall(r"^# TYPE (\S+) (\S+)$", page, flags=re.MULTILINE)
    exported = {name + suffix for name, kind in families for suffix in suffixes[kind]}
    for query in queries():
        selected = re.findall(r'(\w+)\{job="\$job"', query)
        assert selected, query
        assert set(selected) <= exported | {"up"}, query
        assert re.findall(r"\b(?:holdfast\w*|up)\b", query) == selected, "a metric lacks its job"
