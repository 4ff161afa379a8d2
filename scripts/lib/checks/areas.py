"""The areas of .config/areas.toml, and which of them have changed since their last green run."""

from __future__ import annotations

import hashlib
import json
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from checks import cache, runs

FILE = Path(".config/areas.toml")


@dataclass(frozen=True)
class Area:
    """One table of the file, which explains the fields."""

    name: str
    budget: int
    gate: list[str]
    extended: list[str] = field(default_factory=list)
    sources: list[str] = field(default_factory=list)


def load() -> list[Area]:
    """All areas, in the order of the file."""
    return [Area(name, **table) for name, table in tomllib.loads(FILE.read_text()).items()]


def plan(extent: str) -> None:
    """Plans the gate, and the extended tests of ``all`` areas, the ``changed`` ones, or none."""
    reasons: dict[str, str] = {}
    complete = {}
    for area in load():
        reasons |= dict.fromkeys(area.gate, "")
        if not area.extended:
            continue
        now = fingerprint(area.sources)
        if extent == "gate":
            reason = "it is not in the gate"
        elif extent == "changed" and _green(area.name) == now:
            reason = "its area is unchanged since its last green run; scripts/test --all runs it"
        else:
            reason, complete[area.name] = "", now
        reasons |= dict.fromkeys(area.extended, reason)
    runs.write_plan(reasons)
    runs.file_of("areas").write_text(json.dumps(complete))
    print(f"test: extended tests of: {', '.join(complete) or 'no area'}")


def record_green() -> None:
    """Remembers the areas of which all tests have passed, and forgets those with a failure."""
    complete, areas = json.loads(runs.file_of("areas").read_text()), load()
    results = by_area(areas, runs.read_results())
    for area in areas:
        own = [result for result in results[area.name] if result.reason != runs.PROOF_ONLY]
        # A runner that could not start has recorded nothing.
        runners = {prefix.split()[0] for prefix in area.extended}
        has_run = runners <= {result.test.split()[0] for result in own}
        outcomes = {result.outcome for result in own}
        record = cache.root() / "green" / area.name
        with cache.optional():
            if "failed" in outcomes:
                record.unlink(missing_ok=True)
            elif area.name in complete and has_run and outcomes == {"passed"}:
                record.parent.mkdir(parents=True, exist_ok=True)
                record.write_text(complete[area.name])


def by_area(areas: list[Area], results: list[runs.Result]) -> dict[str, list[runs.Result]]:
    """The results of each area. Those that belong to no area have the key ``""``."""
    names = {prefix: area.name for area in areas for prefix in area.gate + area.extended}
    found: dict[str, list[runs.Result]] = {name: [] for name in [*names.values(), ""]}
    for result in results:
        found[runs.by_prefix(names, result.test) or ""].append(result)
    return found


def is_extended(area: Area, test: str) -> bool:
    """Whether a test of this area is outside the gate."""
    tiers = dict.fromkeys(area.gate, False) | dict.fromkeys(area.extended, True)
    return bool(runs.by_prefix(tiers, test))


def fingerprint(sources: Iterable[str]) -> str:
    """A hash of the names and contents of the working tree's files below these paths."""
    digest = hashlib.sha256()
    paths = {path for source in map(Path, sources) for path in (source, *source.rglob("*"))}
    for path in sorted(paths):
        is_cache = any(part == "__pycache__" or part.endswith("_cache") for part in path.parts)
        if path.is_file() and not is_cache:
            digest.update(bytes(path) + b"\0" + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:32]


def check_names(file: Path, prefixes: Iterable[str], sources: Iterable[str]) -> None:
    """Exits if a name matches nothing, because a renamed test would silently leave the gate."""
    wrong = [prefix for prefix in prefixes if not _exists(prefix)]
    wrong += [source for source in sources if not Path(source).exists()]
    if wrong:
        sys.exit("\n".join(f"{file}: nothing matches {name!r}" for name in wrong))


def _exists(prefix: str) -> bool:
    runner, _, name = prefix.partition(" ")
    module, _, test = name.rpartition("::")
    if runner == "python":
        path = Path("python", name.partition("::")[0])
        return path.exists() and (not module or f"def {test.partition('[')[0]}" in path.read_text())
    if runner == "cluster":
        path = Path("cluster-tests/tests", *module.split("::"))
        files = filter(Path.exists, (path.with_suffix(".rs"), path / "mod.rs", path / "main.rs"))
        return any(not test or f"fn {test}" in file.read_text() for file in files)
    words = re.findall(r"\w+", name)
    grep = ["git", "grep", "-qE", f"(fn|mod) {words[-1] if words else ''}", "--", "*.rs"]
    return runner in ("unit", "doc", "sim") and subprocess.call(grep) == 0


def _green(area: str) -> str | None:
    record = cache.root() / "green" / area
    with cache.optional():
        if record.exists():
            return record.read_text()
    return None
