"""Says what the active master holds back, for operators."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from holdfast.buildbot.gates import latent

if TYPE_CHECKING:
    from collections.abc import Iterable

    from buildbot.master import BuildMaster

    from holdfast.buildbot.gates.traces import Leftover

LINES_MAX = 20


def held(master: BuildMaster, leftovers: Iterable[Leftover], drain: Any = None) -> list[str]:
    """Returns a sentence for each cause for which builds may wait."""
    lines = []
    for one in leftovers:
        if latent.is_latent(master.workers.workers.get(one.worker)):
            lines.append(f"builds on {one.worker!r} wait: its old instance may still run")
        cause = f"a command of {one.master} may still run on {one.worker!r}"
        if one.stop_s:
            lines.append(f"builds on {one.worker!r} wait: a command has {one.stop_s:g} s to stop")
        lines += [f"request {request} waits: {cause}" for request in one.requests]
        lines += [f"the lock {name!r} stays taken: {cause}" for name in one.locks]
    if drain is not None:
        ids = {*drain.workers, *drain.siblings}
        needs = [f"the lock {name!r}" for name in drain.locks]
        needs += [f"the worker {one.name!r}" for one in master.workers if one.workerid in ids]
        lines += [f"builds that need {need} may wait: the draining master has it" for need in needs]
    lines = list(dict.fromkeys(lines))
    if len(lines) > LINES_MAX:
        lines[LINES_MAX - 1 :] = [f"and {len(lines) - LINES_MAX + 1:,} more"]
    return lines
