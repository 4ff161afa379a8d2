"""The Linux wheel has the licence texts of the command's libraries."""

from __future__ import annotations

import base64
import hashlib
import importlib.metadata

import pytest

from building.licences import Crate, notices
from tests.system.wheel.build import LINUX


def test_linux_wheel_has_the_texts_of_linked_crates(wheels):
    (found,) = importlib.metadata.distributions(path=list(map(str, wheels.glob(LINUX))))
    assert "LICENSE-THIRD-PARTY" in found.metadata.get_all("License-File")
    text = found.read_text("licenses/LICENSE-THIRD-PARTY")
    for part in ("\nimbl v", "Mozilla Public License Version 2.0", ": jemalloc/COPYING"):
        assert part in text
    for unlinked in ("serde_derive", "protox", "holdfast-node"):
        assert f"\n{unlinked} v" not in text
    for file in found.files:
        if file.name != "RECORD":
            digest = hashlib.sha256(file.read_binary()).digest()
            assert base64.urlsafe_b64decode(file.hash.value + "=") == digest, file


def test_a_crate_without_a_text_needs_a_substitute(tmp_path):
    (tmp_path / "LICENSE").write_text("Copyright Ann")
    (empty := tmp_path / "empty").mkdir()
    whole = Crate("whole v1", "MIT", "ann", tmp_path)
    assert "part v1: LICENSE of whole v1" in notices([whole, Crate("part v1", "MIT", "ann", empty)])
    assert "Apache License" in notices([Crate("dual v1", "MIT OR Apache-2.0", None, empty)])
    with pytest.raises(SystemExit, match="other v1 has no text of MIT"):
        notices([whole, Crate("other v1", "MIT", "bob", empty)])
