"""The elements of a report's section, and their Markdown and HTML forms."""

import base64
import io
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from html import escape
from typing import Any

from lib.bench.tables import load_pyplot

CLIENT_MARK = "†"
CLIENT_NOTE = f"{CLIENT_MARK} The client was the bottleneck, so the server may be faster. Compare CPU per request instead."


@dataclass(frozen=True)
class Text:
    """A paragraph. Backticks mark code."""

    text: str

    def markdown(self, _: str) -> str:
        return self.text

    def html(self) -> str:
        return f"<p>{inline_html(self.text)}</p>"


@dataclass(frozen=True)
class Console:
    lines: Sequence[str]

    def markdown(self, _: str) -> str:
        return "\n".join(["```console", *self.lines, "```"])

    def html(self) -> str:
        return "<pre>" + escape("\n".join(self.lines)) + "</pre>"


@dataclass(frozen=True)
class Table:
    header: Sequence[str]
    rows: Sequence[Sequence[str]]

    def list_notes(self) -> list[str]:
        return [CLIENT_NOTE] if any(cell.endswith(CLIENT_MARK) for row in self.rows for cell in row[1:]) else []

    def markdown(self, _: str) -> str:
        lines = [f"| {' | '.join(row)} |" for row in (self.header, *self.rows)]
        lines.insert(1, "|---" + "|--:" * (len(self.header) - 1) + "|")
        return "\n\n".join(["\n".join(lines), *self.list_notes()])

    def html(self) -> str:
        lines = ["<tr>" + "".join(f"<th>{escape(cell)}</th>" for cell in self.header) + "</tr>"]
        for label, *cells in self.rows:
            figures = "".join(f"<td{' class=limited' * cell.endswith(CLIENT_MARK)}>{escape(cell)}</td>" for cell in cells)
            lines.append(f"<tr><td>{inline_html(label)}</td>{figures}</tr>")
        notes = [f"<p class=note>{escape(note)}</p>" for note in self.list_notes()]
        return "\n".join(["<div class=wide><table>", *lines, "</table></div>", *notes])


@dataclass(frozen=True)
class Plot:
    """`draw` returns a matplotlib figure. The manual keeps it in docs/`file`."""

    file: str
    description: str
    draw: Callable[[], Any]

    def svg(self) -> str:
        figure = self.draw()
        text = io.StringIO()
        figure.savefig(text, format="svg", metadata={"Date": None})
        load_pyplot().close(figure)
        return text.getvalue()

    def markdown(self, folder: str) -> str:
        return f"![{self.description}]({folder}{self.file})"

    def html(self) -> str:
        data = base64.b64encode(self.svg().encode()).decode()
        return f'<div class=wide><img alt="{escape(self.description)}" src="data:image/svg+xml;base64,{data}"></div>'


@dataclass(frozen=True)
class Detail:
    """A block that the manual leaves out. The report folds it under `summary`, if there is one."""

    block: Table | Plot | Console
    summary: str = ""

    def markdown(self, _: str) -> str:
        return ""

    def html(self) -> str:
        inner = self.block.html()
        return f"<details><summary>{escape(self.summary)}</summary>\n{inner}</details>" if self.summary else inner


Block = Text | Console | Table | Plot | Detail


def inline_html(text: str) -> str:
    return re.sub(r"`([^`]+)`", r"<code>\1</code>", escape(text))


def number(value: float | None, client_limited: bool = False) -> str:
    """Formats a figure with three significant digits, but at most two decimals."""
    if value is None:
        return ""
    decimals = 0 if isinstance(value, int) or value >= 100 else 1 if value >= 10 else 2
    return f"{value:,.{decimals}f}{CLIENT_MARK * client_limited}"


def pivot(corner: str, cells: Sequence[tuple[str, str, str]]) -> Table:
    """Arranges (row, column, text) cells, in the order in which rows and columns first occur."""
    rows = dict.fromkeys(row for row, _, _ in cells)
    columns = dict.fromkeys(column for _, column, _ in cells)
    texts = {(row, column): text for row, column, text in cells}
    return Table([corner, *columns], [[row, *(texts.get((row, column), "") for column in columns)] for row in rows])
