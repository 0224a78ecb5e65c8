"""The report's summary: what was measured, and one plot of gains and losses."""

from collections.abc import Iterator
from functools import partial
from statistics import median

from lib.bench import plots
from lib.bench.contest import OWN
from lib.bench.report.blocks import Block, Plot, Text, number
from lib.bench.report.sections import (
    compare_cpu,
    compare_latency,
    list_steps,
    name_scenario,
    read_figures,
    read_production,
    read_sweep,
)
from lib.bench.sweep.output import median_of
from lib.bench.sweep.throughput import CORE_PORTS, ONE_PORT, PROCESSES
from lib.bench.tables import Result, plural

Costs = Iterator[tuple[str, float]]
AXIS = "ratio to Valkey; left of 1 is better"
STRING = "overhead of a string of 64 bytes"
RDB = "an RDB file"


def describe_run(report: Result) -> Text:
    host = report["host"]
    versions = report["versions"]
    text = f"Measured on {report['date'][:10]} with coreslot {versions[OWN]} (commit {report['commit']}), "
    text += f"Valkey {versions['Valkey']} and Redis {versions['Redis']}. "
    cores = f" on {plural(host['cores'], 'core')}" if host["cores"] != host["cpus"] else ""
    text += f"The run had {plural(host['cpus'], 'CPU')}{cores} ({host['cpu']}), {host['memory_gib']} GiB of memory, "
    return Text(text + f"and Linux {host['kernel'].partition('-')[0]}.")


def list_sweep_costs(report: Result) -> Costs:
    """Compares the largest core count with one Valkey process per core."""
    rows = read_sweep(report, "throughput")["throughput"]["results"]
    cores = max(row["cores"] for row in rows)
    costs = {(it["workload"], it["server"]): it for it in rows if it["cores"] == cores}
    for server, route in ((CORE_PORTS, "core ports"), (ONE_PORT, "one port")):
        for workload in ("SET P1", "SET P16"):
            ratio = median_of(costs[workload, server], "cpu_us") / median_of(costs[workload, PROCESSES], "cpu_us")
            yield f"CPU: {workload}, {plural(cores, 'core')}, {route}", ratio


def list_extremes(ratios: dict[str, float], label: str) -> Costs:
    worst = max(ratios, key=ratios.__getitem__)
    yield f"CPU: {label}, median", median(ratios.values())
    yield f"… and the worst: {name_scenario(worst)}", ratios[worst]


def list_request_costs(report: Result) -> Costs:
    steps = report["steps"]
    if list_steps(report, "throughput"):
        yield from list_sweep_costs(report)
    for step, label in (("commands", "other commands"), ("cross-core", "keys on several cores")):
        if step in steps:
            yield from list_extremes(compare_cpu(steps[step]), label)
    if "latency" in steps:
        server = steps["latency"]["latency"]["results"][0]["server"]
        for metric in ("p50", "p99"):
            yield f"Latency: {metric}, median of all loads", median(compare_latency(report, server, f"{metric}_us"))


def list_operating_costs(report: Result) -> Costs:
    steps = report["steps"]
    for step, row, label in (
        ("loading", RDB, "Time: loading an RDB file"),
        ("memory", STRING, "Memory: overhead of a string"),
        ("memory", "a set of 100 members", "Memory: a set of 100"),
    ):
        if step in steps:
            figures = read_figures(report, step)
            yield label, figures[row, OWN] / figures[row, "Valkey"]
    if results := steps.get("churn", {}).get("results"):
        own, valkey = (results[f"allkeys-lru, {server}"]["peak/limit"] for server in ("coreslot x1", "Valkey"))
        yield "Memory: RSS under churn, by default", own / valkey
    for step, label in (("crash", "Outage: a process crashes"), ("freeze", "Outage: a process freezes (one trial)")):
        if results := steps.get(step, {}).get("results"):
            yield label, results[OWN]["median"] / results["valkey-server"]["median"]


def list_headlines(report: Result) -> Iterator[str]:
    steps = report["steps"]
    outages = []
    for step, event in (("crash", "a primary's process crashes"), ("freeze", "a primary becomes unreachable")):
        if results := steps.get(step, {}).get("results"):
            own, valkey = (number(results[server]["median"]) for server in (OWN, "valkey-server"))
            outages.append(f"{own} s after {event} (Valkey: {valkey} s)")
    if outages:
        yield f"With default settings, writes resume {', and '.join(outages)}."
    if "memory" in steps:
        own, valkey = (number(round(read_figures(report, "memory")[STRING, server])) for server in (OWN, "Valkey"))
        yield f"A small string has {own} bytes of overhead (Valkey: {valkey})."
    if "loading" in steps:
        own, valkey = (number(read_figures(report, "loading")[RDB, server]) for server in (OWN, "Valkey"))
        yield f"One core loads 10 million keys in {own} s (Valkey: {valkey} s)."


def show_overview(report: Result) -> Iterator[Block]:
    if headlines := " ".join(list_headlines(report)):
        yield Text(headlines)
    panels = {}
    if list_steps(report, "production"):
        ratios = plots.find_production_ratios(read_production(report), "of Valkey")
        panels["CPU per request, with a replica and the AOF", AXIS] = ratios
    if costs := dict([*list_request_costs(report), *list_operating_costs(report)]):
        panels["Other costs" if panels else "Costs", AXIS] = {"": costs}
    caption = f"Valkey {report['versions']['Valkey']}, {plural(report['host']['cpus'], 'CPU')}. P is the pipeline depth."
    caption += "\nRows that name a port compare with one Valkey process per core."
    if panels:
        yield Plot("overview.svg", "coreslot's costs relative to Valkey's", partial(plots.draw_ratios, panels, caption))
