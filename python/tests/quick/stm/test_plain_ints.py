"""The versions and revisions that users receive are plain ``int``, not subclasses."""

from __future__ import annotations

import pytest

from holdfast.stm import ConcurrentUpdate, Content, Plan, Store
from tests.support.plain import check_plain


def test_versions_and_revisions_are_plain(store: Store) -> None:
    copies = store.using("a", "b")
    copies["a"].set(1)
    copies.commit()
    copy = store.usevar("a")
    check_plain(copy.version, copy.mod_revision, store.read("a"), store.snapshot())
    check_plain(store.versions(), list(store.listing()))
    check_plain(store.prepare(Plan().put("a", Content.of(2))).commit())
    copy.set(3)
    with pytest.raises(ConcurrentUpdate) as lost:
        copy.commit()
    check_plain(lost.value, lost.value.variables)
    # So a revision that is stored is JSON for other languages, not a pickle.
    assert Content.of({"revision": store.read("a").revision}, allow_pickle=False)
