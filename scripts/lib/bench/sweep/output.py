"""The tables and SVG plots of a sweep."""

from collections.abc import Sequence
from itertools import cycle
from math import ceil
from pathlib import Path
from statistics import median
from typing import Any

from lib.bench.sweep.throughput import CORE_PORTS, IO_THREADS, ONE_PORT, PROCESSES
from lib.bench.tables import Result, in_order, load_pyplot, plural, print_markdown, short, tabulate

# Color, marker and line style.
STYLES = {
    "coreslot, io_uring": ("#2f62c4", "o", "-"),
    "coreslot, epoll": ("#18794e", "s", "-"),
    "Valkey": ("#d1495b", "^", "--"),
    CORE_PORTS: ("#2f62c4", "o", "-"),
    ONE_PORT: ("#18794e", "s", "-"),
    IO_THREADS: ("#d1495b", "^", "--"),
    PROCESSES: ("#c98a1b", "D", "--"),
}
PEER_STYLES = (("#8e4ec6", "v", ":"), ("#333333", "P", ":"), ("#0e9aa7", "X", ":"))


def print_tables(result: Result) -> None:
    for metric in ("p50", "p99") if "latency" in result else ():
        cells = (
            (f"{row['workload']}, {row['percent']}% ({row['rate']:,}/s)", row["server"], sample[f"{metric}_us"])
            for row in result["latency"]["results"]
            for sample in row["rounds"]
        )
        print_markdown(f"{metric} latency, us", tabulate(cells))
    if "throughput" in result:
        cells = (
            (f"{row['workload']}, {row['cores']} core{'s' * (row['cores'] > 1)}", row["server"], sample["ops"] / 1000)
            for row in result["throughput"]["results"]
            for sample in row["rounds"]
        )
        print_markdown("thousand requests/s", tabulate(cells))
    for warning in result["warnings"]:
        print(f"\nwarning: {warning}")


def median_of(row: Result, metric: str) -> float:
    return float(median(sample[metric] for sample in row["rounds"]))


def plot_lines(axes: Any, rows: Sequence[Result], x: str, metric: str) -> None:
    peers = dict.fromkeys(row["server"] for row in rows if row["server"] not in STYLES)
    styles = STYLES | dict(zip(peers, cycle(PEER_STYLES)))
    for server, (color, marker, line) in styles.items():
        if points := [(row[x], median_of(row, metric)) for row in rows if row["server"] == server]:
            axes.plot(*zip(*points, strict=True), color=color, marker=marker, linestyle=line, markersize=5, label=server)
    for row in rows:
        if row.get("generator_limited"):
            color, marker, _ = styles[row["server"]]
            axes.plot(row[x], median_of(row, metric), color=color, marker=marker, markerfacecolor="white")
    axes.grid(color="#e5e5e5")


def scale_latency_axis(axes: Any, values: Sequence[float]) -> None:
    """Uses a logarithmic scale if the highest point would flatten the others."""
    low, high = min(values), max(values)
    if high > 8 * low:
        steps = (1, 2, 5) if high < 300 * low else (1,)
        axes.set(yscale="log", yticks=[step * 10**power for power in range(8) for step in steps], ylim=(low / 1.5, high * 1.5))
        axes.set_ylabel(f"{axes.get_ylabel()}, log scale")
        axes.minorticks_off()
    else:
        axes.set_ylim(0, high * 1.1)
    axes.yaxis.set_major_formatter("{x:,.0f}")


def draw_latency(part: Result) -> tuple[Any, str]:
    workloads = in_order(part, "workload")
    figure, grid = load_pyplot().subplots(len(workloads), 2, figsize=(9, 1.3 + 2.7 * len(workloads)), squeeze=False)
    for workload, panels in zip(workloads, grid, strict=True):
        rows = [row for row in part["results"] if row["workload"] == workload]
        for metric, axes in zip(("p50", "p99"), panels, strict=True):
            plot_lines(axes, rows, "percent", f"{metric}_us")
            axes.set_title(f"{workload}: {metric}", loc="left")
            axes.set_xlabel(f"offered load (% of Valkey's peak, {short(rows[0]['peak'])} requests/s)")
            axes.set(xticks=in_order(part, "percent"), ylabel="latency (µs)")
            scale_latency_axis(axes, [median_of(row, f"{metric}_us") for row in rows])
    caption = f"Lower is better. One core, Poisson arrivals on {part['connections']} connections."
    if (shared := part["cpus"]["replica_shares_with"]) and workloads != ["GET"]:
        caption += f" The replica shares the {shared}'s CPU."
    return figure, caption


def draw_throughput(part: Result) -> tuple[Any, str]:
    workloads, counts = in_order(part, "workload"), in_order(part, "cores")
    lines = (len(workloads) + 1) // 2
    figure = load_pyplot().figure(figsize=(9, 1.3 + 2.7 * lines))
    # On a wide axis, the labels of the lowest counts would overlap.
    ticks = [count for count in counts if count == counts[0] or count - counts[0] > counts[-1] / 25]
    for number, workload in enumerate(workloads, 1):
        axes = figure.add_subplot(lines, min(2, len(workloads)), number)
        rows = [row for row in part["results"] if row["workload"] == workload]
        plot_lines(axes, rows, "cores", "ops")
        axes.set_title(workload.replace(" P", ", pipeline "), loc="left")
        axes.set(xticks=ticks, xlabel="server cores", ylabel="throughput (requests/s)")
        axes.set_ylim(0, 1.1 * max(median_of(row, "ops") for row in rows))
        axes.yaxis.set_major_formatter(lambda value, _: short(value))
    return figure, f"Higher is better. Cluster mode, {part['generator']}. Hollow markers: the generator was the bottleneck."


def draw_part(result: Result, name: str) -> Any:
    """Returns the figure of a sweep's latency or throughput."""
    part = result[name]
    figure, caption = draw_latency(part) if name == "latency" else draw_throughput(part)
    host, inch = result["host"], 1 / figure.get_figheight()
    where = "the same" if result["placement"]["same_machine"] else "another"
    caption += f"\nMedians of {plural(part['rounds'], 'round')} of {part['seconds']:g} s; load generator on {where} host."
    if shared := [row["cores"] for row in part["results"] if row.get("shares_cpus")]:
        caption += f" From {plural(min(shared), 'core')} on, it shares the servers' cores."
    caption += f"\n{host['cpu']}, {host['cpus']} CPUs. Valkey {result['versions']['valkey']}, commit {result['commit']}."
    figure.text(0.015, 0.1 * inch, caption, fontsize=8.5, color="#555555")
    handles, labels = figure.axes[0].get_legend_handles_labels()
    figure.legend(handles, labels, loc="upper center", ncol=4, frameon=False)
    figure.tight_layout(rect=(0, 0.55 * inch, 1, 1 - (0.15 + 0.2 * ceil(len(labels) / 4)) * inch))
    return figure


def draw(result: Result, path: Path) -> list[Path]:
    """Writes one SVG per part next to `path`, and returns their paths."""
    written = []
    for name in ("latency", "throughput"):
        if result.get(name):
            written.append(path.with_name(f"{path.stem.removesuffix(f'-{name}')}-{name}.svg"))
            draw_part(result, name).savefig(written[-1], metadata={"Date": None})
    return written
