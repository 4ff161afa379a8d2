"""Sentences without kinds, which the previous release sends and reads, are understood."""

from __future__ import annotations

import pytest

from holdfast.buildbot import remarks
from holdfast.buildbot.remarks import Kind


@pytest.mark.parametrize(
    ("sentence", "kind"),
    [
        (remarks.failed_service("bot", "OSError"), Kind.SERVICE_FAILED),
        ("'nightly' has failed in its activation: OSError", Kind.ACTIVATION_FAILED),
        ("the last restart has failed, and the old code runs: NameError", Kind.DEPLOY_FAILED),
        ("the reconfiguration has failed: NameError", Kind.DEPLOY_FAILED),
        ("stalled scheduler: a change waits", Kind.BUILDS_STALLED),
        ("stalled distributor: 'job' could build", Kind.BUILDS_STALLED),
        ("stalled reporter: an event waits", Kind.OTHER),
    ],
)
def test_wording_counts_only_if_no_kinds_are_sent(sentence, kind):
    kinds = [remarks.received([sentence], sent)[0].kind for sent in (None, [], ["other"])]
    assert kinds == [kind, Kind.OTHER, Kind.OTHER]
