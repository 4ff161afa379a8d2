"""Which warnings about several masters a configuration gets."""

from __future__ import annotations

import warnings

import pytest
from buildbot.config.master import MasterConfig

from tests.support.buildbot.pitfalls import FOUND, SITE, named

pytestmark = pytest.mark.usefixtures("clock")


def warned(**settings):
    names = {"SETTINGS": settings}
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        exec(SITE, names)
        MasterConfig.loadFromDict(names["c"], "master.cfg")
    return named("\n".join(str(one.message) for one in caught))


@pytest.mark.parametrize("kind", FOUND)
def test_each_kind_can_be_silenced(kind):
    assert set(warned(silence=[kind])) == set(FOUND) - {kind}


def test_one_name_can_be_silenced():
    found = warned(silence=["master-lock:of-step"])
    assert found == {**FOUND, "master-lock": FOUND["master-lock"] - {"of-step"}}


def test_only_the_masters_files_remain_with_a_standby():
    assert set(warned(standby=True)) == {"master-files", "master-command"}
