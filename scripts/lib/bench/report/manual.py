"""Writes a report's figures into the manual, between the lines `<!-- figures NAME -->` and `<!-- end -->`."""

import re
import shutil
import textwrap
from pathlib import Path

from lib.bench.record import RESULTS
from lib.bench.report.blocks import Block, Plot, Text
from lib.bench.report.overview import describe_run, show_overview
from lib.bench.report.sections import SECTIONS, list_steps
from lib.bench.tables import Result
from lib.node import ROOT

# Each page, and the path from it to docs/.
PAGES = {"README.md": "docs/", "docs/performance.md": ""}
REGION = re.compile(r"^(<!-- figures (\S+) -->\n).*?^(<!-- end -->)$", re.MULTILINE | re.DOTALL)
PUBLISHED = RESULTS / "published.json"
LINE_WIDTH = 150


def collect_blocks(report: Result) -> dict[str, list[Block]]:
    sections = {name: section for name, section in SECTIONS.items() if section.is_in_manual}
    if missing := [part for part in sections if not list_steps(report, part)] + list(report["failures"]):
        raise RuntimeError(f"the manual is unchanged, because the result lacks: {', '.join(dict.fromkeys(missing))}")
    blocks = {name: list(section.show(report)) for name, section in sections.items()}
    return blocks | {"machine": [describe_run(report)], "overview": list(show_overview(report))}


def render(block: Block, folder: str) -> str:
    text = block.markdown(folder)
    return textwrap.fill(text, LINE_WIDTH, break_on_hyphens=False) if isinstance(block, Text) else text


def render_pages(report: Result) -> dict[Path, str]:
    """Returns the pages with this report's figures."""
    blocks = collect_blocks(report)
    unused = {*blocks}
    pages = {}
    for page, folder in PAGES.items():

        def fill(region: re.Match[str], page: str = page, folder: str = folder) -> str:
            if region[2] not in blocks:
                raise RuntimeError(f"{page}: no figures are named {region[2]}; choose from {', '.join(blocks)}")
            unused.discard(region[2])
            texts = filter(None, (render(block, folder) for block in blocks[region[2]]))
            return region[1] + "\n\n".join(texts) + "\n\n" + region[3]

        pages[ROOT / page] = REGION.sub(fill, (ROOT / page).read_text(encoding="utf-8"))
    if unused:
        raise RuntimeError(f"the manual has no place for these figures: add <!-- figures {min(unused)} --> and <!-- end -->")
    return pages


def publish(report: Result, path: Path) -> list[Path]:
    """Rewrites the manual's figures and plots, keeps the result file `path` with them, and returns the files written."""
    files = render_pages(report)
    for blocks in collect_blocks(report).values():
        files |= {ROOT / "docs" / block.file: block.svg() for block in blocks if isinstance(block, Plot)}
    for file, text in files.items():
        file.write_text(text, encoding="utf-8")
    if path.resolve() != PUBLISHED:
        shutil.copy(path, PUBLISHED)
    return [*files, PUBLISHED]
