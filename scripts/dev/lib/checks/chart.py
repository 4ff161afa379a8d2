"""Draws the table of ``scripts/bench --beside etcd`` as a chart."""

from __future__ import annotations

import math
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from html import escape
from pathlib import Path

CHART = Path("docs/beside-etcd.svg")
_NUMBER = re.compile(r"\d+(?:\.\d+)?")
_LINE = re.compile(r"^\| (.+) \| (.+) \| (\d.*) \| (.+) \| (.+) \|$", re.MULTILINE)
_LEFT_OUT = re.compile(
    "on 16 connections|keys, disk space$|CPU time|other watches|(16|256) clients|RSS"
    "|100,000 keys|from the new leader|new client|burst|at once|source moved|master (killed|frozen)"
    "|of the rate without"
)
"""Variants of other rows, which would make the chart too long, and waits for a lease's end."""

# The chart's measures, in pixels.
_WIDTH, _TOP, _ROW = 860, 66, 21
_OURS_END, _THEIRS_END, _AXIS = 420, 500, 650
_DOUBLING = 50
"""The length of a bar for a factor of two."""
_DOUBLINGS_MAX = 2.0
"""A longer bar is cut off; its label still has the factor."""
# The chart has its own background, because a page's theme may differ from the browser's.
_STYLE = """<style>
text { font: 13px system-ui, sans-serif; fill: #1f2328 }
.head { font-weight: 600 } .end { text-anchor: end }
.card { fill: #fff; stroke: #d0d7de } .stripe { fill: #f3f5f7 } line { stroke: #59636e }
.ours { fill: #4493f8 } .theirs { fill: #e08a2e }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 } line { stroke: #b7bfc8 }
.card { fill: #0d1117; stroke: #3d444d } .stripe { fill: #171d26 }
}
</style>"""


@dataclass(frozen=True)
class Row:
    """One measure of both systems, as the benchmark prints it."""

    what: str
    ours: str
    theirs: str
    ratio: str
    """The median of the rounds' ratios, then their range if the benchmark gave one."""

    def cells(self) -> list[str]:
        """The name and both figures, rounded."""
        figures = (self.ours, self.theirs)
        return [self.what, *(_NUMBER.sub(lambda n: _rounded(float(n[0])), x) for x in figures)]

    def leads(self) -> list[float]:
        """The ratio and its range, turned so that Holdfast is better above 1."""
        ratios = [float(number) for number in _NUMBER.findall(self.ratio)]
        if not all(ratios):
            return []
        is_more_better = re.fullmatch(r"[\d.]+(/s| \N{MULTIPLICATION SIGN})", self.ours)
        return ratios if is_more_better else [1 / ratio for ratio in ratios]


def draw(table: Path) -> None:
    """Replaces the chart with one of this table."""
    cells = _LINE.findall(table.read_text("utf-8")) if table.exists() else []
    rows = [Row(f"{row}, {figure}", *rest) for row, figure, *rest in cells]
    shown = [row for row in rows if row.leads() and not _LEFT_OUT.search(row.what)]
    if not shown:
        sys.exit(f"chart: found no figures in {table}; run scripts/bench --beside etcd")
    CHART.write_text(_svg(sorted(shown, key=lambda row: -row.leads()[0]), "etcd"), "utf-8")


def _svg(shown: list[Row], other: str) -> str:
    """A bar for each row, on a logarithmic scale."""
    height = _TOP + _ROW * len(shown) + 12
    title = f"Holdfast compared with {other}, three nodes of each"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{height}" '
        f'viewBox="0 0 {_WIDTH} {height}" role="img">',
        f"<title>{escape(title)}</title>",
        _STYLE,
        _rectangle("card", 0.5, 0.5, _WIDTH - 1, height - 1),
        _text("head", 16, 26, title),
        _text("head end", _OURS_END, _TOP - 8, "Holdfast"),
        _text("head end", _THEIRS_END, _TOP - 8, other),
        _text("head end", _AXIS - 8, _TOP - 8, f"{other} is better"),
        _text("head", _AXIS + 8, _TOP - 8, "Holdfast is better"),
        _text("end", _WIDTH - 16, 26, "logarithmic scale, cut off at a factor of 4"),
    ]
    for nth, row in enumerate(shown):
        top = _TOP + _ROW * nth
        if nth % 2 == 0:
            parts.append(_rectangle("stripe", 8, top, _WIDTH - 16, _ROW))
        parts += _bar(row, top)
    parts.append(f'<line x1="{_AXIS}" x2="{_AXIS}" y1="{_TOP - 20}" y2="{height - 12}"/>')
    return "\n".join([*parts, "</svg>\n"])


def _bar(row: Row, top: int) -> Iterator[str]:
    what, ours, theirs = row.cells()
    lead, *spread = row.leads()
    end, baseline = _position(lead), top + 15
    ends = [_position(one) for one in spread]
    yield _text("", 16, baseline, what)
    yield _text("end", _OURS_END, baseline, ours)
    yield _text("end", _THEIRS_END, baseline, theirs)
    yield _rectangle(
        "ours" if lead >= 1 else "theirs", min(end, _AXIS), top + 4, abs(end - _AXIS), _ROW - 8
    )
    if ends:
        middle = top + _ROW / 2
        yield f'<line x1="{min(ends):.1f}" x2="{max(ends):.1f}" y1="{middle}" y2="{middle}"/>'
    factor = f"{_rounded(max(lead, 1 / lead))}\N{MULTIPLICATION SIGN}"
    if lead >= 1:
        yield _text("", max([end, *ends]) + 6, baseline, factor)
    else:
        yield _text("end", min([end, *ends]) - 6, baseline, factor)


def _rounded(value: float) -> str:
    """A number with two significant digits."""
    return f"{float(f'{value:.2g}'):,.10g}"


def _position(lead: float) -> float:
    return _AXIS + _DOUBLING * max(-_DOUBLINGS_MAX, min(_DOUBLINGS_MAX, math.log2(lead)))


def _rectangle(style: str, x: float, y: float, width: float, height: float) -> str:
    return f'<rect class="{style}" x="{x:.1f}" y="{y}" width="{width:.1f}" height="{height}"/>'


def _text(style: str, x: float, y: float, text: str) -> str:
    return f'<text class="{style}" x="{x:.0f}" y="{y}">{escape(text)}</text>'
