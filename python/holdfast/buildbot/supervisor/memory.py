"""Estimates whether one more master fits under the memory limits of this process's cgroups.

At a limit, the kernel first evicts the code of all processes, which freezes the site, and then
kills the largest one. The files are described in the kernel's ``admin-guide/cgroup-v2`` and
``admin-guide/cgroup-v1/memory``. A limit that cannot be read counts as none.
"""

from __future__ import annotations

import contextlib
import math
import re
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

PROC = Path("/proc")
MARGIN = 1.15
"""A master needs more than its own pages: page tables, sockets, and a peak while it starts."""
_FIRST_VICTIM = "1000"
"""The highest value of proc_pid_oom_score_adj(5)."""


class _Free(NamedTuple):
    """The memory that one cgroup may still use, in bytes."""

    memory: float = math.inf
    swap: float = math.inf
    both: float = math.inf


def shortage(started: Sequence[int], starting: Sequence[int]) -> str | None:
    """Describes the lack of memory for one more master beside these processes, if there is one."""
    # The smallest is most like a fresh one. A master that has just exited has no size.
    needed = MARGIN * min(filter(None, map(size_of, started)), default=0)
    free = max(0, free_bytes() - sum(max(0, needed - size_of(pid)) for pid in starting))
    if free >= needed:
        return None
    return (
        f"the memory limit leaves {free / 2**20:.0f} MiB, "
        f"and a master needs about {needed / 2**20:.0f} MiB"
    )


def free_bytes() -> float:
    """Returns how much more this process and its children may use, with swap."""
    machine = _Free(swap=1024 * _numbers(PROC / "meminfo").get("SwapFree", 0))
    least = _Free(*map(min, zip(machine, *_cgroups())))
    return min(least.memory + max(0, least.swap), least.both)


def size_of(pid: int) -> int:
    """Returns the anonymous memory of a process, in bytes."""
    status = _numbers(PROC / f"{pid}/status")
    return 1024 * (status.get("RssAnon", 0) + status.get("VmSwap", 0))


def rank(pid: int, *, is_idle: bool) -> None:
    """Makes a child the OOM killer's first victim, or restores this process's score for it."""
    # It may have ended, and a sandbox may lack the file. The kernel then chooses by size.
    with contextlib.suppress(OSError):
        own = (PROC / "self/oom_score_adj").read_text()
        (PROC / f"{pid}/oom_score_adj").write_text(_FIRST_VICTIM if is_idle else own)


def _cgroups() -> Iterator[_Free]:
    """Reads this process's cgroup and its parents, as far as they are mounted."""
    lines = (line.split(":", 2) for line in _text(PROC / "self/cgroup").splitlines())
    paths = {name: Path(path) for _, names, path in lines for name in names.split(",")}
    mounts = r"(?m)^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) \S* (\S+)$"
    for root, place, kind, options in re.findall(mounts, _text(PROC / "self/mountinfo")):
        if kind == "cgroup" and "memory" not in options.split(","):
            continue
        own, read = (paths.get(""), _v2) if kind == "cgroup2" else (paths.get("memory"), _v1)
        if own is not None and own.is_relative_to(_unescaped(root)):
            below = own.relative_to(_unescaped(root))
            yield from (read(_unescaped(place) / one) for one in (below, *below.parents))


def _v2(group: Path) -> _Free:
    stat = _numbers(group / "memory.stat")
    cache = _cache(stat, "active_file", "inactive_file", "file_mapped")
    used = _number(group / "memory.current", 0) - cache - stat.get("slab_reclaimable", 0)
    limit = min(_number(group / "memory.max"), _number(group / "memory.high"))
    swap = _number(group / "memory.swap.max") - _number(group / "memory.swap.current", 0)
    return _Free(limit - used, swap)


def _v1(group: Path) -> _Free:
    stat = _numbers(group / "memory.stat")
    cache = _cache(stat, "total_active_file", "total_inactive_file", "total_mapped_file")

    def free(prefix: str, inherited: str) -> float:
        limit = min(_number(group / f"{prefix}.limit_in_bytes"), stat.get(inherited, math.inf))
        return limit - _number(group / f"{prefix}.usage_in_bytes", 0) + cache

    return _Free(
        free("memory", "hierarchical_memory_limit"),
        math.inf if _number(group / "memory.swappiness") else 0,
        free("memory.memsw", "hierarchical_memsw_limit"),
    )


def _cache(stat: dict[str, int], active: str, inactive: str, mapped: str) -> int:
    """The pages that the kernel can drop without harm. Mapped ones are running code."""
    return max(0, stat.get(active, 0) + stat.get(inactive, 0) - stat.get(mapped, 0))


def _number(file: Path, default: float = math.inf) -> float:
    text = _text(file).strip()
    return int(text) if text.isdigit() else default


def _numbers(file: Path) -> dict[str, int]:
    return {name: int(x) for name, x in re.findall(r"(?m)^(\w+):?[ \t]+(\d+)", _text(file))}


def _text(file: Path) -> str:
    try:
        return file.read_text(errors="surrogateescape")
    except OSError:
        return ""


def _unescaped(path: str) -> Path:
    return Path(re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path))
