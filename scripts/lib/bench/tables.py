"""Tables and pictures out of a result file of `bench`."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Any

from lib.bench.contest import OWN, Row, Table
from lib.bench.profile import KERNEL
from lib.node import require

# One colour for each server, whatever picture it is in; told apart by colour-blind readers too.
COLOURS = ["#d1495b", "#30638e", "#edae49", "#003d5b", "#66a182"]
PIPELINE_COLOURS = {1: "#30638e", 16: "#d1495b", 100: "#edae49"}

Result = dict[str, Any]
Figures = dict[tuple[int, str, str], dict[str, float]]


def medians(result: Result) -> Figures:
    """{(cores, scenario, server): {measure: median over rounds}}, with `_low` and `_high` beside each."""
    out: Figures = {}
    for row in result["results"]:
        figures = out[row["cores"], row["scenario"], row["server"]] = {}
        for measure in ("ops", "cpu_us", "p50", "p99", "p999"):
            values = [sample[measure] for sample in row["rounds"] if sample[measure] is not None]
            if values:
                figures[measure] = median(values)
                figures[measure + "_low"], figures[measure + "_high"] = min(values), max(values)
    return out


def in_order(result: Result, key: str) -> list[Any]:
    """The values of `key` in the order in which they first occur."""
    return list(dict.fromkeys(row[key] for row in result["results"]))


def print_table(result: Result, ruler: str | None = None) -> None:
    """The medians as text, and the least CPU of all rounds: what else a machine does only adds to it, so of many short rounds
    that is the figure to compare. The ruler for CPU, unless told, is valkey where it was measured, else the last server."""
    figures = medians(result)
    servers = in_order(result, "server")
    ruler = ruler or next((server for server in servers if server.startswith("valkey")), servers[-1])
    print(f"\nload: {result['load_generator']}, {result['options']['mode']}; median of {result['options']['rounds']} rounds")
    shares = f"{'x ' + ruler.split()[0]:>10s}"
    print(f"{'':12s} {'':26s} {'CPU us/req':>10s} {shares} {'least':>8s} {shares} {'req/s':>11s} {'p50 ms':>8s} {'p99 ms':>8s} {'p99.9':>8s}")
    for cores in in_order(result, "cores"):
        print(f"-- {cores} core{'s' * (cores > 1)} for the server")
        for scenario in in_order(result, "scenario"):
            for server in servers:
                row = figures.get((cores, scenario, server))
                if not row:
                    continue
                base = figures.get((cores, scenario, ruler), {})
                cpu = "".join(
                    f" {row[m]:{width}.3f} {row[m] / base[m] if base else float('nan'):10.2f}"
                    for m, width in (("cpu_us", 10), ("cpu_us_low", 8))
                )
                late = "".join(f" {row[m]:8.2f}" if m in row else f" {'-':>8s}" for m in ("p50", "p99", "p999"))
                print(f"{scenario:12s} {server:26s}{cpu} {row['ops']:11,.0f}{late}")


def load_pyplot() -> Any:
    require("matplotlib").use("Agg")
    pyplot = require("matplotlib.pyplot")
    pyplot.rcParams.update({"font.size": 10, "axes.spines.top": False, "axes.spines.right": False, "axes.axisbelow": True})
    pyplot.rcParams["svg.hashsalt"] = "coreslot"  # makes SVG files reproducible
    pyplot.rcParams["svg.fonttype"] = "none"  # keeps them small
    pyplot.rcParams["text.parse_math"] = False  # a server's name is plain text
    return pyplot


def draw(result: Result, path: Path) -> list[Path]:
    """Writes three PNGs beside `path` (a result file): throughput, CPU per request, latency. Returns their paths."""
    pyplot = load_pyplot()
    figures = medians(result)
    pictures = [
        ("throughput", [("ops", "requests per second (higher is better)")]),
        ("cpu", [("cpu_us", "CPU microseconds per request, kernel included (lower is better)")]),
        ("latency", [("p50", "median latency, ms"), ("p99", "p99 latency, ms"), ("p999", "p99.9 latency, ms")]),
    ]
    written = []
    for name, measures in pictures:
        measures = [(m, title) for m, title in measures if any(m in row for row in figures.values())]
        cores = in_order(result, "cores")
        size = (6.2 * len(measures) + 1, 3.6 * len(cores) + 1.2)
        figure, grid = pyplot.subplots(len(cores), len(measures), figsize=size, squeeze=False)
        for row, count in zip(grid, cores):
            for axes, (measure, title) in zip(row, measures):
                bars(axes, result, figures, count, measure)
                axes.set_title(f"{title}\n{count} core{'s' * (count > 1)} for the server", loc="left", fontsize=10)
        handles, labels = grid[0][0].get_legend_handles_labels()
        figure.legend(handles, labels, loc="lower center", ncol=len(labels), frameon=False)
        caption = f"{result['host']['cpu']}, Linux {result['host']['kernel']}, {result['options']['mode']}, commit {result['commit']}, {result['date']}"
        figure.suptitle(caption, fontsize=8, color="#555555")
        figure.tight_layout(rect=(0, 0.06, 1, 0.98))
        picture = path.with_name(f"{path.stem}-{name}.png")
        figure.savefig(picture, dpi=130)
        pyplot.close(figure)
        written.append(picture)
    return written


def bars(axes: Any, result: Result, figures: Figures, cores: int, measure: str) -> None:
    """One group of bars for each scenario, one bar for each server; whiskers from the least to the most of the rounds."""
    scenarios, servers = in_order(result, "scenario"), in_order(result, "server")
    width = 0.8 / len(servers)
    for index, server in enumerate(servers):
        rows = [figures.get((cores, scenario, server), {}) for scenario in scenarios]
        heights = [row.get(measure, 0) for row in rows]
        low = [row.get(measure, 0) - row.get(measure + "_low", 0) for row in rows]
        high = [row.get(measure + "_high", 0) - row.get(measure, 0) for row in rows]
        places = [place + (index - (len(servers) - 1) / 2) * width for place in range(len(scenarios))]
        colour = COLOURS[index % len(COLOURS)]
        drawn = axes.bar(places, heights, width * 0.92, yerr=[low, high], color=colour, label=server, error_kw={"lw": 0.8, "ecolor": "#333333"})
        axes.bar_label(drawn, [short(height) for height in heights], fontsize=7, padding=2, rotation=90)
    axes.set_xticks(range(len(scenarios)), scenarios)
    axes.margins(y=0.22)
    axes.grid(axis="y", color="#e5e5e5")
    axes.yaxis.set_major_formatter(lambda value, _: short(value))


def plural(count: int, noun: str) -> str:
    return f"{count} {noun}{'s' * (count != 1)}"


def short(value: float) -> str:
    """A number as people say it."""
    for limit, unit in ((1e6, "M"), (1e3, "k")):
        if value >= limit:
            return f"{value / limit:.3g}{unit}"
    return f"{value:.3g}"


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


def print_markdown(title: str, table: Table) -> None:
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
    print_markdown("share of Valkey's CPU", tabulate(list_share_cells(shares)))
    durable = [row for row in result["results"] if row["suite"] == "durability"]
    cells = ((row["scenario"], row["server"], sample["ops"] / 1000) for row in durable for sample in row["rounds"])
    print_markdown("thousand requests a second", tabulate(cells))
    print_markdown("", tabulate((row["what"], row["server"], row["figure"]) for row in result["figures"]))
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
    pyplot = load_pyplot()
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
    figure.legend(loc="lower center", ncol=3, frameon=False)
    figure.tight_layout(rect=(0, 0.35 / figure.get_figheight(), 1, 1))
    picture = path.with_name(f"{path.stem}-shares.png")
    figure.savefig(picture, dpi=110)
    return [picture]
