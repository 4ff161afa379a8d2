"""Makes rigs."""

from __future__ import annotations

import pytest

from .rig import Rig


@pytest.fixture(scope="module")
def new_rig(site, server, cluster, tmp_path_factory):
    """Makes a rig, for a ``with`` statement."""
    return lambda server=server, cluster=cluster, **options: Rig(
        site, tmp_path_factory.mktemp("rig"), server, cluster, **{"a": {}, "b": {}, **options}
    )
