"""A function of the site that never answers holds no stop up."""

# guarantee: lossless-clean-stop

from __future__ import annotations

import pytest
from twisted.internet import defer

from .masters import World


@pytest.mark.parametrize("is_clean", [False, True])
def test_stop_abandons_the_pass_of_the_distributor(world: World, is_clean: bool) -> None:
    master, ended = world.start(), []
    master.config.prioritizeBuilders = lambda *_: defer.Deferred()
    master.begin_build()
    master.botmaster.brd._sortBuilders(["b"]).addBoth(ended.append)
    world.wait()
    assert ended == []
    (master.botmaster.cleanShutdown if is_clean else master.begin_stop)()
    world.wait()
    assert ended == [["b"]]
