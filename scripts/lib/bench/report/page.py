"""Writes a report as one HTML file that loads nothing else."""

import shlex
from collections.abc import Iterator
from html import escape
from pathlib import Path

from lib.bench.report.blocks import CLIENT_MARK, Console, Detail, Text
from lib.bench.report.overview import describe_run, show_overview
from lib.bench.report.sections import SECTIONS, Section, list_steps, read_sweep
from lib.bench.report.steps import ALL_CORES
from lib.bench.tables import Result

HEAD = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; img-src data:; style-src 'unsafe-inline'">
<title>coreslot benchmark report</title>
<style>
body { max-width: 62rem; margin: 2rem auto; padding: 0 1rem; font: 16px/1.5 system-ui, sans-serif }
html { color: #1c2430; background: white }
h2 { margin-top: 2.5rem; border-bottom: 1px solid #d5dae1 }
img { display: block; max-width: 100%; min-width: 40rem }
nav a { display: inline-block; margin-right: 1rem; color: #2f62c4 }
.wide { overflow-x: auto; margin: 1rem 0 }
table { border-collapse: collapse; font-variant-numeric: tabular-nums }
th, td { padding: .2rem .8rem; text-align: right; border-bottom: 1px solid #e6e9ee }
th { vertical-align: bottom; border-color: #8893a2 }
th:first-child, td:first-child { padding-left: 0; text-align: left }
.limited, .warning { background: #fff4d6 }
.warning { margin: 1rem 0; padding: .1rem 1rem; border-left: 4px solid #e09f3e }
.note, summary { font-size: .9rem; color: #566173 }
summary { cursor: pointer }
pre { overflow-x: auto; padding: .6rem; font-size: .85rem; background: #f3f5f8 }
</style>
<h1>coreslot benchmark report</h1>"""


def warn(*paragraphs: str) -> str:
    return "<div class=warning>" + "".join(f"<p>{escape(text)}</p>" for text in paragraphs) + "</div>"


def list_caveats(report: Result) -> Iterator[str]:
    """Yields what a reader must know before trusting the figures."""
    sweeps = [read_sweep(report, name) for name in ("throughput", "replicated") if list_steps(report, name)]
    rows = [row for sweep in sweeps for row in sweep["throughput"]["results"]]
    if limited := sum(row["generator_limited"] for row in rows):
        is_local = sweeps[0]["placement"]["same_machine"]
        advice = 'another machine: --load-prefix "ssh HOST" --address IP' if is_local else "a machine with more CPUs"
        yield (
            f"The client was the bottleneck in {limited} of {len(rows)} throughput measurements, marked {CLIENT_MARK}. "
            f"To find the servers' limits, run it on {advice}."
        )
    if shared := sum(row["shares_cpus"] for row in rows):
        yield f"In {shared} of {len(rows)} throughput measurements, the client competed with the servers for their cores."
    if not report["memtier"]:
        yield (
            "memtier_benchmark is not installed on this machine. Where a method names no load generator, it was "
            "redis-benchmark. Transactions, TLS and the largest writes were left out."
        )
    if report["failures"]:
        yield f"These steps failed: {', '.join(report['failures'])}. Run the same command again to repeat only them."


def render_section(name: str, section: Section, report: Result) -> Iterator[str]:
    steps = list_steps(report, name)
    yield f'<h2 id="{name}">{escape(section.title)}</h2>'
    yield Text(section.purpose).html()
    for step, failure in report["failures"].items():
        if failure["part"] == name:
            yield warn(f"The step '{step}' failed:") + Console([failure["error"]]).html()
    if steps:
        yield from (block.html() for block in section.show(report))
    # The step on all cores warns that it shares them, which it does on purpose.
    warned = (step for label, step in steps.items() if not label.endswith(ALL_CORES))
    if warnings := dict.fromkeys(text for step in warned for text in step.get("warnings", ())):
        yield warn(*(f"Warning: {text}." for text in warnings))
    if steps:
        versions = {f"# {server} {version}" for step in steps.values() for server, version in step.get("versions", {}).items()}
        commands = [shlex.join(step["command"]).replace("'$VALKEY'", '"$VALKEY"') for step in steps.values()]
        yield Detail(Console([*sorted(versions), *commands]), "How to repeat this").html()


def write(report: Result, path: Path) -> Path:
    """Writes the page next to the result file `path`, and returns its path."""
    attempted = {step["part"] for step in [*report["steps"].values(), *report["failures"].values()]}
    sections = {name: section for name, section in SECTIONS.items() if name in attempted}
    parts = [HEAD, describe_run(report).html()]
    parts.append("<p>Figures are medians of alternating rounds, unless a method says otherwise. P is the pipeline depth. ")
    parts.append("CPU time includes all of a server's threads and the kernel.</p>")
    if caveats := list(list_caveats(report)):
        parts.append(warn(*caveats))
    parts += [block.html() for block in show_overview(report)]
    parts += ["<nav>", *(f'<a href="#{name}">{escape(section.title)}</a>' for name, section in sections.items()), "</nav>"]
    for name, section in sections.items():
        parts += render_section(name, section, report)
    page = path.with_suffix(".html")
    page.write_text("\n".join([*parts, "</html>\n"]), encoding="utf-8")
    return page
