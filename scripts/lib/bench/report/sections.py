"""Turns the raw results of the report's steps into methods, tables and plots."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from statistics import median

from lib.bench import plots
from lib.bench.contest import OWN
from lib.bench.report.blocks import Block, Console, Detail, Plot, Table, Text, number, pivot
from lib.bench.report.steps import ALL_CORES
from lib.bench.sweep import output
from lib.bench.sweep.latency import BASELINE
from lib.bench.sweep.output import median_of
from lib.bench.sweep.testbed import GENERATOR_LIMIT
from lib.bench.sweep.throughput import IO_THREADS
from lib.bench.tables import Result, plural

Blocks = Iterator[Block]
FIGURE_NAMES = {
    **{f"bytes beyond key and value of {size}": f"overhead of a string of {size} bytes" for size in (8, 64, 256)},
    "bytes of a hash of 100": "a hash of 100 fields, with shared field names",
    "bytes of a set of 100": "a set of 100 members",
    "bytes of a hash of 5 with TTLs": "a hash of 5 fields with TTLs",
    "10 million keys from RDB, s": "an RDB file",
    "10 million keys from AOF, s": "an AOF of commands",
}
SCENARIO_NAMES = {
    "MGET_10": "MGET of 10 keys",
    "MULTI_10": "each command of a MULTI",
    "SET_10KB": "SET of 10 kB",
    "GET_1MB": "GET of 1 MB",
    "SET_1MB": "SET of 1 MB",
    **{f"{command}_4": command for command in ("MGET", "EXISTS", "MSET", "MULTI", "EVAL")},
}
SNAPSHOT_NAMES = {
    "hashes": "full sync of 4000 large hashes",
    "sorted sets": "save of 3000 sorted sets",
    "queues": "full sync of list queues that turn over",
}


def name_server(server: str) -> str:
    return next((name for name in ("Valkey", "Redis") if server.lower().startswith(name.lower())), server)


def name_scenario(scenario: str) -> str:
    name, _, depth = scenario.partition(" ")
    return ", ".join(filter(None, [SCENARIO_NAMES.get(name, name.replace("_", " ")), depth]))


def list_steps(report: Result, part: str) -> dict[str, Result]:
    return {name: step for name, step in report["steps"].items() if step["part"] == part}


def read_sweep(report: Result, part: str) -> Result:
    """Joins the steps of a throughput sweep, in the form that `scripts/bench --sweep` saves."""
    steps = list_steps(report, part)
    rows: list[Result] = []
    for name, step in steps.items():
        own = step["throughput"]["results"]
        # On all cores, the client has at best their second hardware threads. Valkey's I/O threads spin, and would starve.
        rows += [it | {"shares_cpus": True} for it in own if it["server"] != IO_THREADS] if name.endswith(ALL_CORES) else own
    first = next(iter(steps.values()))
    return dict(report | first | {"throughput": first["throughput"] | {"results": rows}})


def show_sweep(name: str, report: Result) -> Blocks:
    sweep = read_sweep(report, name)
    part = sweep["throughput"]
    rows = sorted(part["results"], key=lambda row: (row["workload"].split()[1], row["workload"], row["cores"]))
    method = f"Method: {part['generator']} in cluster mode, {sweep['keys']:,} values of {sweep['value_bytes']} bytes, "
    method += f"{plural(part['rounds'], 'round')} of {part['seconds']:g} s. All servers get the same CPUs."
    if not sweep["placement"]["same_machine"]:
        method += f" The client is on another machine, with {plural(len(sweep['placement']['load_cpus']), 'CPU')}."
    if shared := sorted({row["cores"] for row in rows if row["shares_cpus"]}):
        method += f" On {plural(shared[0], 'core')}{' or more' * (len(shared) > 1)}, the client uses the servers' cores too."
    if part["replicated"]:
        method += " Each primary has a replica, `appendfsync everysec` and automatic rewrites. CPU time is the primaries'."
    elif f"{name}, {ALL_CORES}" in report["steps"]:
        method += " That starves Valkey's I/O threads, which are left out."
    yield Text(method)
    yield Detail(Plot(f"{name}.svg", "Throughput against cores", partial(output.draw_part, sweep, "throughput")))

    def tabulate(corner: str, metric: str, unit: float) -> Table:
        cells = []
        for row in rows:
            figure = median_of(row, metric) / unit if metric in row["rounds"][0] else None
            label = f"{row['workload']}, {plural(row['cores'], 'core')}"
            cells.append((label, row["server"], number(figure, metric == "ops" and row["generator_limited"])))
        return pivot(corner, cells)

    yield tabulate("thousand requests/s", "ops", 1000)
    yield tabulate("CPU per request, µs", "cpu_us", 1)
    if "p99_us" in rows[0]["rounds"][0]:
        yield Detail(tabulate("p99, ms", "p99_us", 1000), "Latency at saturation")
    yield Detail(tabulate("client's CPU use, %", "generator_busy", 0.01), "How busy the client was")


def read_production(report: Result) -> Result:
    return {name: row for step in list_steps(report, "production").values() for name, row in step["results"].items()}


def show_production(report: Result) -> Blocks:
    results = read_production(report)
    rounds = min(step["rounds"] for step in list_steps(report, "production").values())
    yield Text(
        f"Method: redis-benchmark or the job library on the main port, {plural(rounds, 'round')}. One primary in cluster mode "
        "has a replica and `appendfsync everysec`, without rewrites. Nothing is pinned. CPU time is the primary's."
    )
    draw = partial(plots.draw_production, results, "Compared with one Valkey process.")
    yield Detail(Plot("production.svg", "CPU per request and throughput relative to Valkey", draw))

    def tabulate(corner: str, metric: str) -> Table:
        cells = []
        for name, row in sorted(results.items(), key=lambda item: item[0].endswith("Valkey")):
            workload, server = name.rsplit(", ", 1)
            limited = metric == "1000/s" and row["client CPU %"] > 100 * GENERATOR_LIMIT
            cells.append((plots.WORKLOAD_NAMES[workload], plots.name_cores(server), number(row.get(metric), limited)))
        return pivot(corner, cells)

    yield tabulate("thousands per second", "1000/s")
    yield Detail(tabulate("CPU per request, µs", "CPU us"), "CPU per request")
    yield Detail(tabulate("p99, ms", "p99 ms"), "Latency")


def compare_cpu(step: Result) -> dict[str, float]:
    """Returns each scenario's median ratio to Valkey's CPU per request, from the rounds of a suite."""
    rounds = {(row["scenario"], name_server(row["server"])): row["rounds"] for row in step["results"]}
    return {
        scenario: median(own["cpu_us"] / other["cpu_us"] for own, other in zip(each, rounds[scenario, "Valkey"], strict=True))
        for (scenario, server), each in rounds.items()
        if server == OWN
    }


def name_generator(step: Result) -> str:
    return f"{step['load_generator'].partition(':')[0]}, {plural(step['options']['rounds'], 'round')}"


def show_commands(report: Result) -> Blocks:
    step = report["steps"]["commands"]
    yield Text(
        f"Method: {name_generator(step)}. A standalone server without persistence has one CPU, and the client has its own. "
        "The ratio is the median of each round's ratio."
    )
    rows = [row for row in step["results"] if name_server(row["server"]) != "Redis"]
    cells = [(row["scenario"], name_server(row["server"]), number(median_of(row, "cpu_us"))) for row in rows]
    cells += [(scenario, "ratio to Valkey", number(ratio)) for scenario, ratio in compare_cpu(step).items()]
    yield pivot("CPU per request, µs", [(name_scenario(row), column, text) for row, column, text in cells])


def show_cross_core(report: Result) -> Blocks:
    step = report["steps"]["cross-core"]
    yield Text(
        f"Method: {name_generator(step)}. Each request has four random keys. "
        "A standalone node has four data cores, and Valkey one thread. Nothing is pinned."
    )
    cells = [(*scenario.split(), number(ratio)) for scenario, ratio in compare_cpu(step).items()]
    yield pivot("CPU, ratio to Valkey", [(name_scenario(name), depth, text) for name, depth, text in cells])


def show_documents(report: Result) -> Blocks:
    results = report["steps"]["documents"]["results"]
    yield Text("Method: redis-benchmark at P16, on one core. Each column is a document with that much minified text.")
    cells = []
    for name, row in results.items():
        size, _, what = name.partition(": ")
        if what == "bytes per key":
            cells.append(("memory per key, bytes", size, number(row[OWN])))
        elif what and "items" not in what:
            cells.append((f"CPU of `JSON.{what.removesuffix(', µs')}`, µs", size, number(row[OWN])))
    yield pivot("", cells)
    adding, testing = (number(results[f"{command}, µs"][OWN]) for command in ("BF.ADD", "BF.EXISTS"))
    yield Text(f"With a filter for a million items, `BF.ADD` takes {adding} µs of CPU, and `BF.EXISTS` {testing} µs.")


def show_vectors(report: Result) -> Blocks:
    step = report["steps"]["vectors"]
    sizes = (f"{name}: {it['shape'][0]:,} vectors of {it['shape'][1]} dimensions" for name, it in step["results"].items())
    yield Text(
        f"Method: {step['queries']} queries for the ten nearest vectors, on one core ({'; '.join(sizes)}). One run. coreslot "
        "has default parameters and answers pipelined commands. faiss is a library, so it has no network cost. Its graph has "
        "M 16 and efConstruction 200. It gets the lowest efSearch that reaches the recall, or scans exactly if that is faster."
    )
    rows, costs = [], []
    for name, result in step["results"].items():
        own, faiss = result[OWN], result["faiss"]
        for share, query in own["queries"].items():
            recalls = (f"{it['recall']:.3f}" for it in (query, own["queries after replacing"][share]))
            others = (faiss["queries"][share][goal] for goal in ("equal", "good"))
            times = (number(it["us"]) + ("" if it["efSearch"] else " (scan)") for it in others)
            label = f"{name}, {int(share) / 10:g}%"
            rows.append([label, *recalls, number(query["ns per vector"]), number(query["us"]), *times])
        for server, figures in ((OWN, own), ("faiss", faiss)):
            metrics = ("insert us", "replace us", "delete us", "build us", "bytes")
            costs.append([f"{name}, {server}", *(number(figures.get(metric)) for metric in metrics)])
    header = ["documents that pass the filter", "recall", "after replacing all", "ns per vector", "CPU per query, µs"]
    yield Table([*header, "faiss at equal recall, µs", f"faiss at {step['good recall']}, µs"], rows)
    yield Table(["per vector", "insert, µs", "replace, µs", "delete, µs", "rebuild, µs", "index, bytes"], costs)
    yield Text("faiss's graph cannot replace or delete a vector. The sizes exclude the vectors themselves.")


def compare_latency(report: Result, server: str, metric: str) -> list[float]:
    """Returns the ratio to Valkey at each load."""
    rows = report["steps"]["latency"]["latency"]["results"]
    figures = {(row["workload"], row["percent"], row["server"]): median_of(row, metric) for row in rows}
    return [figure / figures[load, percent, BASELINE] for (load, percent, name), figure in figures.items() if name == server]


def show_latency(report: Result) -> Blocks:
    sweep = report | report["steps"]["latency"]
    rows = sweep["latency"]["results"]
    yield Text("Method: an open-loop generator, which counts latency from the scheduled send time. The server has one core.")
    yield Plot("latency.svg", "p50 and p99 against offered load, next to Valkey", partial(output.draw_part, sweep, "latency"))
    summary = []
    for server in dict.fromkeys(row["server"] for row in rows if row["server"] != BASELINE):
        for metric in ("p50", "p99"):
            ratios = compare_latency(report, server, f"{metric}_us")
            summary.append([f"{server}: {metric}", *(number(pick(ratios)) for pick in (median, max))])
    yield Table(["ratio to Valkey over all loads", "median", "highest"], summary)


def tabulate_rows(corner: str, results: Result, columns: Mapping[str, str]) -> Table:
    """`columns` maps each metric to its heading."""

    def cell(row: Result, metric: str) -> str:
        return number(row.get(metric), metric.endswith("k/s") and row[metric.replace("k/s", "busy")] > GENERATOR_LIMIT)

    rows = [[name, *(cell(row, metric) for metric in columns)] for name, row in results.items()]
    return Table([corner, *columns.values()], rows)


def show_durability(report: Result) -> Blocks:
    yield Text(
        "Method: SET by 50 clients at P16, and by one client. The primary and replica share CPUs and are counted together."
    )
    results = {name.replace("valkey", "Valkey"): row for name, row in report["steps"]["policies"]["results"].items()}
    columns = {"SET P16 us": "CPU, µs", "SET P16 k/s": "thousands per second", "latency us": "one client's latency, µs"}
    yield tabulate_rows("ack-policy", results, columns)


def show_proxy(report: Result) -> Blocks:
    yield Text("Method: GET. The proxy and the key's owner share CPUs and are counted together.")
    columns = {"GET P1 us": "CPU at P1, µs", "GET P16 us": "CPU at P16, µs", "latency us": "one client's latency, µs"}
    yield tabulate_rows("route", report["steps"]["proxy"]["results"], columns)


def show_instructions(report: Result) -> Blocks:
    results = report["steps"]["instructions"]["results"]
    yield Text(
        "Method: callgrind counts a real server's instructions under 200 connections, without the kernel or cache misses. "
        "One run."
    )
    description = "Instructions per request on 1 to 64 data cores, next to Valkey"
    yield Plot("curve.svg", description, partial(plots.draw_instructions, results))
    serial = [row["64"][1] for name, row in results.items() if "logged" in name and "64" in row]
    yield Text(f"On 64 cores, {min(serial)} to {max(serial)} of a SET's instructions run under the commit log's lock.")


def read_figures(report: Result, step: str) -> dict[tuple[str, str], float]:
    return {(FIGURE_NAMES[it["what"]], name_server(it["server"])): it["figure"] for it in report["steps"][step]["figures"]}


def show_memory(report: Result) -> Blocks:
    yield Text("Method: the growth of RSS, with keys of 16 bytes. A string's overhead excludes its key and value. One run.")
    yield pivot("bytes per key", [(*place, number(round(figure))) for place, figure in read_figures(report, "memory").items()])


def show_shapes(report: Result) -> Blocks:
    step = report["steps"]["shapes"]
    yield Text(
        f"Method: the growth of RSS for {len(step['results'])} data shapes, each of about 600,000 elements, on one data core. "
        f"One run. Relative to the smaller of Valkey and Redis, the geometric mean is {step['mean']:.2f}, and the worst case "
        f"is {step['worst_ratio']:.2f}: a {step['worst']}."
    )
    cells = [(shape, server, number(round(size))) for shape, row in step["results"].items() for server, size in row.items()]
    yield pivot("bytes per key", cells)


def show_churn(report: Result) -> Blocks:
    step = report["steps"]["churn"]
    yield Text(
        "Method: a full cache is overwritten with one kind of value after another. RSS excludes the empty process. Valkey has "
        "its default settings. Redis has `activedefrag yes`, which ignores the first 100 MB of fragmentation. One run."
    )
    draw = partial(plots.draw_churn, step["curves"], step["phases"], 64, "allkeys-lru")
    yield Plot("rss.svg", "RSS of a 64 MiB cache while the size and type of its values change", draw)
    results = {name.partition(", ")[2].removesuffix(" x1"): row for name, row in step["results"].items()}
    yield tabulate_rows("", results, {"peak/limit": "peak RSS / maxmemory", "seconds": "time for the writes, s"})


def show_loading(report: Result) -> Blocks:
    yield Text(
        "Method: the time from start to serving, for 10 million strings of 64 bytes. "
        "All servers load the same files, written by coreslot. One run on one CPU."
    )
    yield pivot("seconds to load", [(*place, number(figure)) for place, figure in read_figures(report, "loading").items()])


def show_snapshots(report: Result) -> Blocks:
    yield Text("Method: a client sends 5000 writes per second during a save, or a transfer at 100 Mbit/s. One run.")
    cells = []
    for heading, metric in (("longest wait, ms", "wait ms"), ("peak memory / before", "memory")):
        for name, servers in report["steps"]["snapshots"]["results"].items():
            cells += [(SNAPSHOT_NAMES[name], f"{server}: {heading}", number(row[metric])) for server, row in servers.items()]
    yield pivot("", cells)


def show_failover(report: Result) -> Blocks:
    yield Text(
        "Method: three primaries with a replica each, and default settings. One client writes to the failing primary. "
        "A frozen process (`SIGSTOP`) stands for a machine that becomes unreachable."
    )
    rows = []
    for step, fault in (("crash", "`kill -9`"), ("freeze", "frozen")):
        for server, found in report["steps"].get(step, {}).get("results", {}).items():
            lost, written = (sum(kill[what] for kill in found["kills"]) for what in ("lost_writes", "written"))
            figures = [len(found["kills"]), found["median"], written, lost]
            rows.append([f"{fault}, {name_server(server)}", *map(number, figures)])
    yield Table(["", "trials", "median outage, s", "acknowledged writes", "lost"], rows)


def show_migration(report: Result) -> Blocks:
    yield Text("Method: 4096 slots with 100,000 keys of 1 KB move between primaries without replicas. One run.")
    results = {name_server(name): row for name, row in report["steps"]["migration"]["results"].items()}
    yield tabulate_rows("", results, {"whole, s": "atomic migration, s", "by keys, s": "redis-cli --cluster reshard, s"})


def show_nodes(report: Result) -> Blocks:
    yield Text("Method: 25 primaries with a replica each, on one machine. CPU and packets are per idle node. One run.")
    rows = []
    for server, step in ((OWN, "nodes"), ("Valkey", "Valkey's nodes")):
        if found := report["steps"].get(step, {}).get("results"):
            figures = (
                found["rest"]["cpu_percent_mean"],
                found["rest"]["packets_per_s"],
                found["tenth_killed"]["all_served_seen_s"],
            )
            rows.append([server, *map(number, figures)])
    yield Table(["", "CPU, %", "packets sent per second", "recovery after two primaries crash, s"], rows)


def show_offered_load(report: Result) -> Blocks:
    step = report["steps"]["offered load"]
    yield Text(
        f"Method: valkey-benchmark offers each rate over 50 connections, without pipelines, to {step['cores']} data cores with "
        "default settings and to one Valkey process. Keys have no hash tags. CPU time includes that of idle threads."
    )
    draw = partial(plots.draw_offered_load, step["results"])
    yield Plot("offered-load.svg", "Latency and CPU time against offered load, next to Valkey", draw)


def show_example(report: Result) -> Blocks:
    yield Console(report["steps"]["example"]["lines"])


@dataclass(frozen=True)
class Section:
    """A part of the report. It is shown if any of its steps succeeded. The manual has its own text for `purpose`."""

    title: str
    purpose: str
    show: Callable[[Result], Blocks]
    is_in_manual: bool = True


SECTIONS = {
    "throughput": Section(
        "Throughput",
        "With core ports, cluster clients reach each core directly. On one port, requests are forwarded between cores.",
        partial(show_sweep, "throughput"),
    ),
    "replicated": Section(
        "Throughput with replicas and the AOF",
        "All writes of a coreslot node pass through one log. Each Valkey process has its own.",
        partial(show_sweep, "replicated"),
    ),
    "production": Section(
        "Application workloads",
        "Unless the machine has spare CPUs, a second data core only adds forwarding.",
        show_production,
    ),
    "latency": Section("Latency", "Latency below saturation, where most services run.", show_latency),
    "offered-load": Section(
        "Many cores under a light load",
        "The default is one data core for each CPU, and most servers run far below their peak.",
        show_offered_load,
        is_in_manual=False,
    ),
    "commands": Section("Commands", "Other types, large values and TLS.", show_commands),
    "cross-core": Section("Commands across cores", "The cost of keys without a common hash tag.", show_cross_core),
    "documents": Section(
        "JSON and Bloom filters", "Valkey and Redis need modules for these, and are left out.", show_documents
    ),
    "vectors": Section(
        "Vector search",
        "coreslot scans compact codes instead of walking a graph. Writes are cheaper, and unfiltered queries cost more.",
        show_vectors,
        is_in_manual=False,
    ),
    "durability": Section("Durability", "What stronger acknowledgements cost.", show_durability),
    "proxy": Section("Proxy", "What forwarding costs for clients without cluster support.", show_proxy),
    "instructions": Section(
        "Instructions on many cores", "Counting needs only two CPUs, but varies by 10% or more.", show_instructions
    ),
    "memory": Section("Memory", "How much data fits in a machine.", show_memory),
    "shapes": Section("Memory by data shape", "Most real collections are small.", show_shapes, is_in_manual=False),
    "churn": Section("Memory under churn", "How much headroom `maxmemory` needs.", show_churn),
    "loading": Section("Loading", "How long a restart takes.", show_loading),
    "snapshots": Section("Snapshots", "What clients notice of a save or a full sync.", show_snapshots),
    "failover": Section("Failover", "How long a shard rejects writes.", show_failover),
    "migration": Section("Slot migration", "How long resharding takes.", show_migration),
    "nodes": Section("Large clusters", "What the cluster bus costs.", show_nodes),
    "example": Section("The README's example", "Six nodes and the client share the machine.", show_example),
}
