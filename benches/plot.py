#!/usr/bin/env python3
"""Draws docs/images/throughput.png from the tables in docs/start/performance.md.

A table is plotted if the line above it is `<!-- plot: TITLE -->`. Its first
column is the label, and its last column is `RATIO` or `RATIO (LOW to HIGH)`.
Tables with the same title share a panel. Requires matplotlib.
"""

import io
import re
from dataclasses import dataclass
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from PIL import Image

DOCS = Path(__file__).resolve().parent.parent / "docs"
SOURCE = DOCS / "start" / "performance.md"
PICTURE = DOCS / "images" / "throughput.png"

TABLE = re.compile(r"^<!-- plot: (.+) -->\n((?:\|.*\n)+)", re.MULTILINE)
RATIO = re.compile(r"(\d+(?:\.\d+)?)(?: \((\d+(?:\.\d+)?) to (\d+(?:\.\d+)?)\))?")
FASTER, SLOWER, INK = "#8fb8de", "#f0a868", "#222222"


@dataclass(frozen=True)
class Row:
    """One bar. Without a range, `low` and `high` equal `ratio`."""

    label: str
    text: str
    ratio: float
    low: float
    high: float


def split_cells(line: str) -> list[str]:
    """Returns the cells of a table row."""
    return [cell.strip() for cell in line.strip("|").split("|")]


def parse_row(line: str) -> Row:
    """Reads the first and the last cell of a table row."""
    cells = split_cells(line)
    match = RATIO.fullmatch(cells[-1].replace(",", ""))
    if match is None:
        raise SystemExit(f"{SOURCE}: expected RATIO or RATIO (LOW to HIGH) in {line!r}")
    ratio, low, high = (float(number) for number in match.groups(default=match[1]))
    return Row(cells[0], match[1], ratio, low, high)


def parse_tables(page: str) -> dict[str, list[Row]]:
    """Returns the rows of each marked table by title, without its two header lines."""
    tables: dict[str, list[Row]] = {}
    for title, table in TABLE.findall(page):
        tables.setdefault(title, []).extend(map(parse_row, table.splitlines()[2:]))
    return tables


def draw(axes: Axes, title: str, rows: list[Row]) -> None:
    """Draws one table as horizontal bars, with a line for each range."""
    axes.barh(
        [row.label for row in rows],
        [row.ratio for row in rows],
        height=0.7,
        color=[FASTER if row.ratio >= 1 else SLOWER for row in rows],
    )
    for y, row in enumerate(rows):
        if row.low < row.high:
            axes.plot([row.low, row.high], [y, y], color=INK, linewidth=1, marker="|")
        axes.text(0.06, y, f"{row.text}×", va="center", color=INK)
    axes.axvline(1, color=INK, linewidth=0.8, linestyle="--")
    axes.set_ylim(len(rows) - 0.4, -0.6)
    axes.set_title(f"Against {title}", loc="left", fontsize=10, fontweight="bold")
    axes.tick_params(axis="y", length=0)
    axes.spines[["top", "right"]].set_visible(False)


def save(figure: Figure, path: Path) -> None:
    """Writes a PNG file."""
    drawn = io.BytesIO()
    figure.savefig(drawn, format="png", dpi=100)
    # A palette makes the file about a third of the size.
    palette = Image.open(drawn).convert("RGB").quantize(64, Image.Quantize.MAXCOVERAGE)
    palette.save(path, optimize=True)


def main() -> None:
    """Writes the picture."""
    page = SOURCE.read_text(encoding="utf-8")
    tables = parse_tables(page)
    if not tables:
        raise SystemExit(f"{SOURCE}: no table follows a <!-- plot: TITLE --> line")
    heights = [len(rows) for rows in tables.values()]
    figure = Figure(figsize=(9.5, 1.3 + 0.27 * sum(heights)), layout="constrained")
    grid = figure.add_gridspec(len(tables), height_ratios=heights)
    limit = 1.03 * max(row.high for rows in tables.values() for row in rows)
    for index, (title, rows) in enumerate(tables.items()):
        axes = figure.add_subplot(grid[index])
        draw(axes, title, rows)
        axes.set_xlim(0, limit)
    caption = "Quorate's send throughput ÷ the peer's (median; lines show the range)"
    figure.axes[-1].set_xlabel(caption)
    save(figure, PICTURE)


if __name__ == "__main__":
    main()
