"""Tables in Markdown and one picture, out of a result of `scripts/bench` with more than plain GET and SET."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Any

from lib.bench.contest import OWN, Row
from lib.bench.profile import KERNEL
from lib.node import require

# Figures by row, then by column.
Table = dict[str, dict[str, float]]
PIPELINE_COLOURS = {1: "#30638e", 16: "#d1495b", 100: "#edae49"}


def find_shares(results: Sequence[Row]) -> list[tuple[Row, float]]:
    """Returns this node's rows, each with its CPU as a share of Valkey's: the median of the shares of the rounds."""
    rulers = {(row["suite"], row["scenario"], row["cores"]): row for row in results if row["server"].startswith("valkey")}
    shares = []
    for row in results:
        if row["server"] == OWN and row["goal"] and (ruler := rulers.get((row["suite"], row["scenario"], row["cores"]))):
            pairs = zip(row["rounds"], ruler["rounds"], strict=True)
            shares.append((row, median(own["cpu_us"] / other["cpu_us"] for own, other in pairs)))
    return shares


def tabulate(cells: Iterable[tuple[str, str, float]]) -> Table:
    """Returns the median for each row and column."""
    gathered: dict[str, dict[str, list[float]]] = {}
    for row, column, figure in cells:
        gathered.setdefault(row, {}).setdefault(column, []).append(figure)
    return {row: {column: median(figures) for column, figures in columns.items()} for row, columns in gathered.items()}


def print_table(title: str, table: Table) -> None:
    columns = list(dict.fromkeys(column for row in table.values() for column in row))
    if table:
        print(f"\n| {title} | {' | '.join(columns)} |\n|---{'|---' * len(columns)}|")
    for name, row in table.items():
        figures = [row.get(column) for column in columns]
        texts = ["" if figure is None else f"{figure:.{2 if figure < 10 else 1 if figure < 100 else 0}f}" for figure in figures]
        print(f"| {name} | {' | '.join(texts)} |")


def list_share_cells(shares: Iterable[tuple[Row, float]]) -> Iterator[tuple[str, str, float]]:
    """Gives each share and, where there is a profile, how much of that share is the kernel's."""
    for row, share in shares:
        name, column = row["scenario"].split()[0], f"P{row['pipeline']}"
        yield name, column, share
        if "profile" in row:
            yield name, f"{column}, kernel alone", share * row["profile"].get(KERNEL, 0)


def print_summary(result: Row) -> None:
    shares = find_shares(result["results"])
    print_table("share of Valkey's CPU", tabulate(list_share_cells(shares)))
    durable = [row for row in result["results"] if row["suite"] == "durability"]
    cells = ((row["scenario"], row["server"], sample["ops"] / 1000) for row in durable for sample in row["rounds"])
    print_table("thousand requests a second", tabulate(cells))
    print_table("", tabulate((row["what"], row["server"], row["figure"]) for row in result["figures"]))
    for row in (row for row in result["results"] if "profile" in row):
        print(f"{row['scenario']}: {', '.join(f'{name} {share:.0%}' for name, share in row['profile'].items())}")
    missed = [f"{row['scenario']} {share:.2f} ({row['goal']})" for row, share in shares if round(share, 2) > row["goal"]]
    if shares:
        print(f"\n{len(shares) - len(missed)} of {len(shares)} shares reach their goals. Not so: {', '.join(missed) or 'none'}")


def draw_shares(result: Row, path: Path) -> list[Path]:
    """Draws the shares beside `path`, if there are any. Returns the pictures."""
    shares = find_shares(result["results"])
    if not shares:
        return []
    require("matplotlib").use("Agg")
    pyplot: Any = require("matplotlib.pyplot")
    names = list(dict.fromkeys(row["scenario"].split()[0] for row, _ in shares))
    figure, axes = pyplot.subplots(figsize=(7.5, 1.6 + 0.2 * len(names)))
    for pipeline, colour in PIPELINE_COLOURS.items():
        rows = [
            (names.index(row["scenario"].split()[0]), share, row["goal"])
            for row, share in shares
            if row["pipeline"] == pipeline
        ]
        if rows:
            places, figures, goals = zip(*rows, strict=True)
            axes.scatter(figures, places, color=colour, s=26, label=f"pipeline {pipeline}", zorder=3)
            axes.scatter(goals, places, color=colour, marker="|", s=90, linewidths=1, alpha=0.6)
    axes.axvline(1, color="#555555", linewidth=1)
    axes.set_yticks(range(len(names)), [name.replace("_", " ") for name in names], fontsize=8)
    axes.set(xlim=(0, None), ylim=(len(names) - 0.5, -0.5))
    axes.set_title("CPU for a request, as a share of Valkey's (less is better; strokes: goals)", loc="left", fontsize=10)
    axes.grid(color="#eeeeee")
    axes.spines[["top", "right"]].set_visible(False)
    figure.legend(loc="lower center", ncol=3, frameon=False)
    figure.tight_layout(rect=(0, 0.35 / figure.get_figheight(), 1, 1))
    picture = path.with_name(f"{path.stem}-shares.png")
    figure.savefig(picture, dpi=110)
    return [picture]
