"""The parts of scripts/dev/full-size, their recorded figures, and the page that is made of both."""

from __future__ import annotations

import json
import os
import platform
import re
import shlex
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from checks import comparison, runs, sentences
from checks.sources import check_names, fingerprint, names_proofs

FILE = Path(".config/proofs.toml")
FIGURES = Path("docs/figures.json")
PAGE = Path("docs/proofs.md")
MINUTES_MAX = 40
"""The longest that a part should take on two cores, without the build."""
_RATIOS = """\
The two systems take turns, and each round gives one ratio of Holdfast's figure to the other's.
Each column is a median over the rounds, so the ratio need not equal the quotient of the other two.
Brackets and the chart's thin lines give the range of the ratios, if the run recorded it.
"""
_RUST_STEPS = {"cluster": "run_cluster_tests", "unit": "run_unit_tests", "sim": "run_simulation"}


@dataclass(frozen=True)
class Part:
    """One table of ``parts`` in the file, which explains the fields."""

    name: str
    about: str
    sources: list[str]
    tests: list[str] = field(default_factory=list)
    pytest: str = ""
    commands: list[str] = field(default_factory=list)


class Proofs:
    """The parts and promises of the file, with the figures of each part's last run."""

    def __init__(self) -> None:
        self._file = tomllib.loads(FILE.read_text())
        self._figures = json.loads(FIGURES.read_text())
        self._parts = {name: Part(name, **table) for name, table in self._file["parts"].items()}

    def listing(self) -> Iterator[str]:
        """A line for each part."""
        return (f"{part.name:<24}{part.about}" for part in self._parts.values())

    def stale(self) -> Iterator[str]:
        """A line for each part that has not passed on today's code."""
        for name, part in self._parts.items():
            last = self._figures["parts"].get(name)
            if last is None:
                yield f"{name:<24}never run"
            elif not last["passed"]:
                yield f"{name:<24}failed on {last['commit']}"
            elif not set(self._promised(name)) <= set(last["promises"]):
                yield f"{name:<24}a promise changed since {last['commit']}"
            elif last["fingerprint"] != fingerprint(self._sources(part)):
                yield f"{name:<24}changed since {last['commit']}"

    def begin(self, name: str) -> list[str]:
        """Plans a part, notes its code and promises, and returns its steps as shell commands."""
        if name not in self._parts:
            print(f"prove: there is no part {name!r}; the parts are:", file=sys.stderr)
            print(*self.listing(), sep="\n", file=sys.stderr)
            sys.exit(2)
        part = self._parts[name]
        others = ["", *(test for other in self._parts.values() for test in other.tests)]
        plan = dict.fromkeys(others, "it is in another part") | dict.fromkeys(part.tests, "")
        runs.write_plan(plan | self._file["left-out"] if part.tests else {})
        sources = self._sources(part)
        modified = "-modified" if _git("status", "--porcelain", "--", *sources) else ""
        commit = _git("rev-parse", "--short=8", "HEAD") + modified
        code = {"commit": commit, "release": _release(), "fingerprint": fingerprint(sources)}
        runs.file_of("part").write_text(json.dumps({**code, "promises": self._promised(name)}))

        tests = [test.split(" ", 1) for test in part.tests]
        steps = [step for runner, step in _RUST_STEPS.items() if runner in dict(tests)]
        if paths := [path for runner, path in tests if runner == "python"]:
            steps.append(f"scripts/dev/test-python {shlex.join(paths)} {part.pytest}".strip())
        return steps + part.commands

    def finish(self, name: str, seconds: int, *, has_passed: bool) -> bool:
        """Records the run of a part and writes the page. Returns whether the part is proved."""
        figures: dict[str, list[str]] = {}
        for line in runs.file_of("figures").read_text().splitlines():
            what, _, figure = line.partition("\t")
            figures.setdefault(what, []).append(figure)
        promises = [one for one in self._file["promises"] if one["part"] == name]
        for promise in promises:
            if has_passed and not _matching(promise, figures):
                print(f"prove: no figure matches {promise['figures']!r} of {FILE}", file=sys.stderr)
                has_passed = False
        if seconds > MINUTES_MAX * 60:
            print(f"prove: {name} took over {MINUTES_MAX} minutes; split it in {FILE}")
        self._figures["parts"][name] = {
            **json.loads(runs.file_of("part").read_text()),
            "date": time.strftime("%Y-%m-%d", time.gmtime()),
            "machine": f"{len(os.sched_getaffinity(0))} cores, {platform.machine()}",
            "seconds": seconds,
            "passed": has_passed,
            "figures": figures,
        }
        text = json.dumps(self._figures, indent=1, sort_keys=True, ensure_ascii=False)
        _write(FIGURES, text + "\n")
        self.write_page()
        print(f"prove: wrote {FIGURES} and {PAGE}")
        return has_passed

    def write_page(self) -> None:
        """Generates the page and its charts."""
        for file, text in self._generated():
            _write(file, text)

    def check(self) -> None:
        """Exits if the file does not fit the tests, or if the page is out of date."""
        for part in self._parts.values():
            check_names(FILE, part.tests, self._sources(part))
        for promise in self._file["promises"]:
            for name in _parts_of(promise):
                if name not in self._parts:
                    sys.exit(f"{FILE}: there is no part {name!r} for {promise['promise']!r}")
            if "ci" not in promise and names_proofs(promise["how"]):
                what = f"CI leaves out tests in the files of {promise['promise']!r}"
                sys.exit(f'{FILE}: {what}; set its ci to "yes", "partly" or "no"')
        for file, text in self._generated():
            if not file.exists() or file.read_text() != text:
                sys.exit(f"{file} is out of date; scripts/dev/full-size --page generates it")

    def _promised(self, name: str) -> list[str]:
        return [one["promise"] for one in self._file["promises"] if one["part"] == name]

    def _sources(self, part: Part) -> list[str]:
        """The part's sources, and the folders of its tests."""
        found = [path for one in part.sources for path in self._file["sources"].get(one, [one])]
        for runner, name in (test.split(" ", 1) for test in part.tests):
            if runner == "cluster":
                found.append("/".join(["cluster-tests/tests", *name.split("::")[:2]]))
            elif runner == "python":
                found.append(f"python/{name.rpartition('/')[0]}")
        return found

    def _generated(self) -> Iterator[tuple[Path, str]]:
        yield PAGE, self._page()
        for promise in self._file["promises"]:
            if other := promise.get("beside"):
                left_out = promise.get("not-charted", "^$")
                rows = [row for row in self._rows(promise) if not re.search(left_out, row.what)]
                yield PAGE.with_name(f"beside-{other}.svg"), comparison.chart(rows, other)

    def _page(self) -> str:
        title, *paragraphs = self._file["introduction"].strip().split("\n\n")
        lines, section = ["\n\n".join([title, *self._warnings(), *paragraphs])], None
        for promise in self._file["promises"]:
            if promise["section"] != section:
                section = promise["section"]
                lines += _heading(section, "promise", "result", "test", "in CI", "part and release")
            result, origin = self._found(promise)
            in_ci = promise.get("ci", "yes" if self._parts[promise["part"]].tests else "no")
            lines.append(_row(promise["promise"], result, promise["how"], in_ci, origin))
        for promise in self._file["promises"]:
            if "beside" in promise:
                lines += self._comparison(promise)
        lines += _heading("Parts", "part", "what it runs", "last run")
        for part in self._parts.values():
            lines.append(_row(f"`{part.name}`", part.about, self._last_run(part.name)))
        return "\n".join(lines) + "\n"

    def _warnings(self) -> Iterator[str]:
        """The paragraphs at the top of the page: failed parts, and promises without a result."""
        for name in filter(self._has_failed, self._parts):
            yield f"**The part `{name}` failed** on {_code(self._figures['parts'][name])}."
        if gaps := list(filter(None, map(self._gaps, self._file["promises"]))):
            names = ", ".join(f"`{x}`" for x in self._parts if any(x in gap for gap in gaps))
            yield f"**Promises without a result: {len(gaps)}.** Their parts must run: {names}."

    def _has_failed(self, name: str) -> bool:
        return name in self._figures["parts"] and not self._figures["parts"][name]["passed"]

    def _gaps(self, promise: dict[str, Any]) -> dict[str, str]:
        """The parts that keep a promise from having a result, each with the reason."""
        gaps = {}
        for name in _parts_of(promise):
            last, is_measuring = self._figures["parts"].get(name), name == promise["part"]
            if self._has_failed(name):
                gaps[name] = f"**`{name}` failed.**"
            elif not last or (is_measuring and not _matching(promise, last["figures"])):
                gaps[name] = "Not measured at full count."
            elif is_measuring and promise["promise"] not in last["promises"]:
                gaps[name] = "Not measured since the promise changed."
        return gaps

    def _found(self, promise: dict[str, Any]) -> tuple[str, str]:
        """The result of a promise, and the parts and the code that it is from."""
        gaps, last = self._gaps(promise), self._figures["parts"]
        origin = ", ".join(
            f"`{x}` {_code(last[x])}" if x not in gaps or self._has_failed(x) else f"`{x}`"
            for x in _parts_of(promise)
        )
        if gaps:
            return " ".join(dict.fromkeys(gaps.values())), origin
        return _result(promise, self._measured(promise)), origin

    def _measured(self, promise: dict[str, Any]) -> list[str]:
        return _matching(promise, self._figures["parts"][promise["part"]]["figures"])

    def _last_run(self, name: str) -> str:
        if not (last := self._figures["parts"].get(name)):
            return "not yet run"
        if not last["passed"]:
            verdict = "**failed**"
        elif any(name in self._gaps(promise) for promise in self._file["promises"]):
            verdict = "**incomplete**: a promise is newer than the last run, which ended"
        else:
            verdict = "passed"
        when = f"in {last['seconds'] / 60:.0f} min on {last['date']}"
        return f"{verdict} {when}: {_code(last)}, {last['machine']}"

    def _rows(self, promise: dict[str, Any]) -> list[comparison.Row]:
        """The rows of a promise whose figures come from ``scripts/bench --beside``."""
        return comparison.rows([] if self._gaps(promise) else self._measured(promise))

    def _comparison(self, promise: dict[str, Any]) -> Iterator[str]:
        if not (rows := self._rows(promise)):
            return
        other = promise["beside"]
        title, *head = _heading(f"Beside {other}", "what is measured", "Holdfast", other, "ratio")
        yield from [title, f"![Holdfast beside {other}](beside-{other}.svg)\n", _RATIOS, *head]
        yield from (_row(*map(_escape, row.cells())) for row in rows)


def _release() -> str:
    """The working tree's place among the releases. A release contains its runs, so it is later."""
    version = tomllib.loads(Path("Cargo.toml").read_text())["workspace"]["package"]["version"]
    has_moved_on = "## Unreleased" in Path("CHANGELOG.md").read_text().splitlines()
    return f"after {version}" if has_moved_on else f"{version} candidate"


def _parts_of(promise: dict[str, Any]) -> list[str]:
    return [promise["part"], *promise.get("also", [])]


def _code(run: dict[str, Any]) -> str:
    return f"{run['release']} ({run['commit']})"


def _matching(promise: dict[str, Any], figures: dict[str, list[str]]) -> list[str]:
    names = [name for name in sorted(figures) if re.match(promise["figures"], name)]
    return [f"{name}: {figure}" for name in names for figure in figures[name]]


def _result(promise: dict[str, Any], lines: list[str]) -> str:
    """The promise's sentence. If it does not fit the figures, a warning and the figures."""
    try:
        if "found" in promise:
            return sentences.fill(promise["found"], promise.get("read", []), lines)
    except sentences.MismatchError as error:
        print(f"prove: {error}; correct it in {FILE}, then run --page", file=sys.stderr)
    return "<br>".join(map(_escape, dict.fromkeys(lines)))


def _escape(text: str) -> str:
    return re.sub(r"[\\|<*\[`]", r"\\\g<0>", text)


def _heading(title: str, *columns: str) -> list[str]:
    return [f"\n## {title}\n", _row(*columns), "|---" * len(columns) + "|"]


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def _git(*arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], text=True).strip()


def _write(file: Path, text: str) -> None:
    """Replaces a file in one step, so that a full disk cannot cost the figures of other parts."""
    new = file.with_suffix(".new")
    new.write_text(text)
    new.replace(file)
