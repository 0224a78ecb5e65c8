"""The plots that the report shares with the scripts in scripts/measure."""

import itertools
from collections.abc import Mapping, Sequence
from math import ceil, floor, log2
from typing import Any

from lib.bench.tables import Result, load_pyplot, plural

SERIES_COLORS = ("#2f62c4", "#e09f3e", "#18794e", "#8e4ec6")
# The manual's names for the workloads of scripts/measure/production.
WORKLOAD_NAMES = {
    "SET P16": "SET, pipelines of 16",
    "GET P16": "GET, pipelines of 16",
    "SET P1": "SET, 50 clients",
    "SET alone": "SET, one client",
    "script P1": "Lua script",
    "PUBLISH P16": "PUBLISH, pipelines of 16",
    "eviction P16": "SET into a full cache",
    "BullMQ": "BullMQ job",
    "Celery": "Celery job",
}

# Ratios to Valkey by series, then by row.
Ratios = Mapping[str, Mapping[str, float]]


def name_cores(server: str) -> str:
    """Turns `coreslot x2` into `2 data cores`, and leaves the names of peers alone."""
    cores = server.removeprefix("coreslot x")
    return server if cores == server else plural(int(cores), "data core")


def find_production_ratios(results: Result, metric: str) -> Ratios:
    ratios: dict[str, dict[str, float]] = {}
    for name, row in results.items():
        workload, server = name.rsplit(", ", 1)
        if server != "Valkey":
            ratio = row[metric] / results[f"{workload}, Valkey"][metric]
            ratios.setdefault(name_cores(server), {})[WORKLOAD_NAMES[workload]] = ratio
    return ratios


def plot_ratios(axes: Any, ratios: Ratios) -> None:
    """Draws bars that start at 1 on a logarithmic scale, so that a gain and a loss of the same factor are equally long."""
    rows = list(dict.fromkeys(row for series in ratios.values() for row in series))
    height = 0.8 / len(ratios)
    for index, (name, series) in enumerate(ratios.items()):
        places = [rows.index(row) + (index - (len(ratios) - 1) / 2) * height for row in series]
        color = SERIES_COLORS[index % len(SERIES_COLORS)] if name else "#5b6b7f"
        bars = axes.barh(places, [log2(ratio) for ratio in series.values()], height * 0.9, color=color, label=name)
        axes.bar_label(bars, [f"{ratio:.2f}" for ratio in series.values()], fontsize=8.5, padding=2)
    powers = [0, *(log2(ratio) for series in ratios.values() for ratio in series.values())]
    margin = 0.2 + 0.16 * (max(powers) - min(powers))
    low = min(powers) - margin
    high = max(powers) + margin
    ticks = [power for power in range(ceil(low), floor(high) + 1) if high - low < 7 or power % 2 == 0]
    axes.set_xticks(ticks, [str(2**power) if power >= 0 else f"1/{2**-power}" for power in ticks])
    axes.set_yticks(range(len(rows)), rows)
    axes.set(xlim=(low, high), ylim=(len(rows) - 0.5, -0.5))
    axes.axvline(0, color="#333333", linewidth=1)
    axes.tick_params(axis="y", length=0)
    axes.spines["left"].set_visible(False)
    if len(ratios) > 1:
        axes.legend(frameon=False, ncols=len(ratios), loc="lower right", bbox_to_anchor=(1, 0.99), borderpad=0, fontsize=9)


def draw_ratios(panels: Mapping[tuple[str, str], Ratios], caption: str) -> Any:
    """Draws one panel for each title and axis label."""
    bars = max(sum(map(len, ratios.values())) for ratios in panels.values())
    size = (5.2 * len(panels) + 0.6, 1.7 + 0.23 * bars)
    figure, (grid,) = load_pyplot().subplots(1, len(panels), figsize=size, squeeze=False, layout="constrained")
    for axes, ((title, label), ratios) in zip(grid, panels.items(), strict=True):
        plot_ratios(axes, ratios)
        axes.set_title(title, loc="right", fontsize=11, pad=20)
        axes.set_xlabel(label)
    figure.supxlabel(caption, fontsize=8.5, color="#555555")
    return figure


def draw_production(results: Result, caption: str) -> Any:
    panels = {
        ("CPU per request", "ratio to Valkey; lower is better"): find_production_ratios(results, "of Valkey"),
        ("Throughput", "ratio to Valkey; higher is better"): find_production_ratios(results, "1000/s"),
    }
    return draw_ratios(panels, caption)


def draw_instructions(results: Mapping[str, Mapping[Any, Sequence[int]]]) -> Any:
    """Draws the counts of scripts/measure/curve."""
    figure, grid = load_pyplot().subplots(2, 2, figsize=(8, 5.5), layout="constrained")
    loads = {"no log": "1 SET to 10 GETs", "logged": "SET, AOF and a replica"}
    for axes, (load, depth) in zip(grid.flat, itertools.product(loads, (1, 16)), strict=True):
        for server, color in zip(("core ports", "main port"), SERIES_COLORS, strict=False):
            row = results.get(f"{server}, {load}, P{depth}", {})
            axes.plot(list(map(str, row)), [total for total, _ in row.values()], marker="o", color=color, label=server)
        for total, _ in results.get(f"Valkey, {load}, P{depth}", {}).values():
            axes.axhline(total, color="gray", linestyle="--", label="one Valkey process")
        axes.set(title=f"{loads[load]}, P{depth}", xlabel="data cores", ylim=(0, axes.get_ylim()[1] * 1.08))
    figure.supylabel("user-space instructions per request")
    figure.legend(*axes.get_legend_handles_labels(), loc="outside upper center", ncols=3, frameon=False)
    return figure


def draw_offered_load(results: Mapping[str, Mapping[str, Sequence[Mapping[str, float]]]]) -> Any:
    """Draws the points of scripts/measure/offered-load, with a column for each workload."""
    metrics = {"p50_us": "median latency, µs", "p99_us": "p99, µs", "cpu_us": "CPU per request, µs"}
    size = (0.8 + 2.6 * len(results), 6.5)
    figure, grid = load_pyplot().subplots(len(metrics), len(results), figsize=size, squeeze=False, layout="constrained")
    for row, (metric, label) in zip(grid, metrics.items(), strict=True):
        for axes, servers in zip(row, results.values(), strict=True):
            for (server, points), color in zip(servers.items(), SERIES_COLORS, strict=False):
                rates = [point["rate"] / 1000 for point in points]
                axes.plot(rates, [point[metric] for point in points], marker="o", color=color, label=server)
            axes.set(xlim=0, ylim=0)
        row[0].set_ylabel(label)
    for axes, workload in zip(grid[0], results, strict=True):
        axes.set_title(workload)
    figure.supxlabel("thousand requests per second")
    figure.legend(*grid[0][0].get_legend_handles_labels(), loc="outside upper center", ncols=2, frameon=False)
    return figure


def draw_churn(curves: Mapping[str, Sequence[float]], phases: Sequence[str], megabytes: int, policy: str) -> Any:
    """Draws RSS over the phases of scripts/measure/rss. Each curve has the same number of points in every phase."""
    figure, axes = load_pyplot().subplots(figsize=(8, 3.6), layout="tight")
    for server, sizes in curves.items():
        places = [index * len(phases) / len(sizes) for index in range(len(sizes))]
        axes.plot(places, sizes, label=server.removesuffix(" x1"))
    axes.axhline(megabytes, color="grey", linestyle=":", label="maxmemory")
    axes.set_xticks([phase + 0.5 for phase in range(len(phases))], phases)
    axes.set(title=f"A full cache, {policy}", xlabel="values being written", ylabel="RSS (MiB)", ylim=0)
    axes.legend(frameon=False, ncols=5, loc="lower right")
    return figure
