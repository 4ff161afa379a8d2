"""Fixtures for all tests, the test order, and the hang limit."""

from __future__ import annotations

import gc
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.checkout import ROOT, NoProgram, binary
from tests.support.cluster import (  # noqa: F401 - fixtures
    _shared_faulty_cluster,
    client,
    cluster,
    faulty_cluster,
    namespace,
    pausable_cluster,
    three_nodes,
)
from tests.support.hidden import _shared_hidden_cluster, hidden_cluster  # noqa: F401 - fixtures
from tests.support.internals import own_grants
from tests.support.patience import (  # noqa: F401 - fixtures
    _default_limits,
    early_last_copy,
    no_copies,
    no_probes,
    slow_nodes,
)
from tests.support.place import place  # noqa: F401 - fixtures
from tests.support.scale import HANG, is_timed, scale
from tests.support.secured import _shared_secured_cluster, secured  # noqa: F401 - fixtures

pytest_plugins = ["tests.support.outcomes", "tests.support.selection"]

TEST_SECONDS_MAX = scale(60, 10) * HANG
"""The time limit of one test with its fixtures. It ends waits that have no other limit.

On a loaded machine, the longest test takes four minutes.
"""
LONGEST_FIRST = [
    "system/base/test_leases",
    "system/base/test_engine",
    "system/stm/test_trouble",
    "system/persistence/test_listing",
    "system/wheel/test_commands",
    "quick/base/test_vectors",
    "system/persistence/test_cluster",
    "quick/persistence/test_contract",
    "quick/base/test_aio",
    "system/base/test_twisted",
    "system/guides/test_guides",
    "system/buildbot/extensions/test_upstream",
    "system/buildbot/comparison/test_pair",
    "system/buildbot/checkpoints/test_faults",
    "system/buildbot/shared/test_resume",
    "system/buildbot/standby/test_failover",
    "system/buildbot/standby/test_drain",
    "system/buildbot/standby/test_accidents",
    "system/buildbot/standby/test_leftovers",
    "system/buildbot/standby/test_decisions",
    "system/buildbot/extensions/test_own_code",
    "system/buildbot/supervised/test_faults",
    "system/buildbot/supervised/test_life",
    "system/buildbot/supervised/test_mishaps",
    "system/buildbot/supervised/test_deploys",
    "system/buildbot/separate/test_polls",
    "system/buildbot/separate/test_own_database",
    "system/buildbot/shared/test_failover",
    "system/buildbot/shared/test_messages",
    "system/buildbot/shared/test_outages",
    "system/buildbot/shared/test_schedulers",
    "system/buildbot/shared/test_database_errors",
    "system/buildbot/shared/test_database_away",
    "system/buildbot/shared/test_haproxy",
    "system/buildbot/standby/test_retries",
    "system/buildbot/standby/test_full",
    "system/buildbot/standby/test_site",
    "system/buildbot/supervised/test_sites",
    "system/buildbot/supervised/test_ports",
    "system/buildbot/supervised/test_recipes",
    "system/buildbot/test_alerts",
    "system/buildbot/site/test_store",
    "system/buildbot/locks/test_lock_faults",
    "system/buildbot/shared/test_migration",
    "system/buildbot/shared/test_staging",
    "system/buildbot/shared/test_retired",
    "system/buildbot/shared/test_maintenance",
    "system/buildbot/shared/test_idle",
    "system/buildbot/shared/test_moving",
    "system/buildbot/shared/test_sources",
    "system/buildbot/shared/test_rolling",
    "system/buildbot/separate/test_commits",
    "system/buildbot/separate/test_watchdog",
    "system/buildbot/separate/test_failover",
    "system/buildbot/separate/test_outages",
    "system/buildbot/separate/test_one_database",
    "system/buildbot/separate/test_guide",
    "system/buildbot/separate/test_pollers",
    "system/buildbot/separate/test_reconfig",
    "system/buildbot/separate/test_rivals",
    "system/buildbot/separate/test_services",
    "quick/buildbot/connectors/test_sql_command",
    "system/buildbot/separate/test_recovery",
    "system/buildbot/separate/test_secured",
    "system/buildbot/separate/test_many",
    "system/gc3/test_script",
    "system/gc3/test_guide",
]
"""Workers take whole files. These start first, so that no worker is left alone with one of them."""

# Tests must not use the credential of the user's own cluster.
os.environ.pop("HOLDFAST_CREDENTIAL", None)


@pytest.fixture(autouse=True)
def _own_grants() -> Iterator[None]:
    """A grant that one test leaves open would fence the writes of the next, in any namespace."""
    with own_grants():
        yield


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Uses no workers for a timed run or a single file, and never more workers than files."""
    paths = {Path(argument.partition("::")[0]) for argument in config.args}
    files = sum(len(list(path.rglob("test_*.py"))) or 1 for path in paths)
    if is_timed() or files == 1:
        return 0
    return min(files, int(subprocess.check_output([ROOT / "scripts/dev/lib/parallel-tests"])))


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    """Builds the server before any time limit runs, and names it to the workers."""
    if not session.config.option.collectonly:
        try:
            os.environ["HOLDFAST_BINARY"] = binary()
        except NoProgram as error:
            raise pytest.UsageError(str(error)) from None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    places = {f"tests/{name}.py": nth for nth, name in enumerate(LONGEST_FIRST)}
    items.sort(key=lambda item: places.get(item.nodeid.partition("::")[0], len(places)))
    for item in items:
        item.add_marker(pytest.mark.timeout(TEST_SECONDS_MAX))
    # Garbage collection stops all threads, including those that renew leases, so keep it short.
    gc.freeze()
