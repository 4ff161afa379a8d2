"""Makes directories of stock masters."""

from __future__ import annotations

import pytest

from .rig import Rig


@pytest.fixture(scope="module")
def new_rig(site, tmp_path_factory):
    """Makes a rig, for a ``with`` statement."""
    return lambda **options: Rig(site, tmp_path_factory.mktemp("supervised"), **options)
