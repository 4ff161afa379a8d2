"""The sources and the tests that .config/proofs.toml names."""

from __future__ import annotations

import hashlib
import re
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path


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
    """Exits if a name matches nothing, because a renamed test would silently leave its part."""
    wrong = [prefix for prefix in prefixes if not _exists(prefix)]
    wrong += [source for source in sources if not Path(source).exists()]
    if wrong:
        sys.exit("\n".join(f"{file}: nothing matches {name!r}" for name in wrong))


def names_proofs(text: str) -> bool:
    """Whether a file or folder of tests that the text names has a test that CI leaves out."""
    names = re.findall(r"`(\w+/[\w/.*]+)`", text)
    tiers = [tier for root in ("cluster-tests", "python") for tier in Path(root).glob("tests/*/")]
    paths = [path for tier in tiers for name in names for path in tier.glob(name)]
    files = (file for path in paths for file in (path, *path.rglob("*")))
    texts = (file.read_text() for file in files if file.suffix in (".rs", ".py"))
    return any(re.search(r"#\[ignore|mark\.(full|timed)", text) for text in texts)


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
    item = f"(fn|mod) {words[-1] if words else ''}"
    grep = ["git", "grep", "--no-index", "--exclude-standard", "-qE", item, "--", "*.rs"]
    return runner in ("unit", "doc", "sim") and subprocess.call(grep) == 0
