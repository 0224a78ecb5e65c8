"""Finds the conditions in formatted Rust source, and gives each a switch that disables it.

A disabled `if` or match guard is never taken. A disabled operand of `&&` or `||` no longer affects the result, and a disabled
`filter` keeps everything. The condition is still evaluated, so its side effects remain.
"""

import hashlib
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

NOT_CODE = re.compile(r"""//[^\n]*|\bb?r(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""", re.S)
OPERATOR = re.compile(r"(?<=[\w)\]}?])(?<!\bmove)\s+(&&|\|\|)\s+")
# What precedes and follows an operand, outside its own brackets.
BEFORE = re.compile(r"(?:[(\[{,;]|(?:&&|\S\||\s[|&]?=|=>|\w:|\b(?:if|while|return))\s|}\n)\Z")
AFTER = re.compile(r"[)\]},;]|\s(?:&&|\|\||=>)\s|\s{")


class Condition(NamedTuple):
    name: str
    file: str
    line: int
    start: int
    end: int
    # "never", "always", or "unmatched" for an `if let`, which cannot be put in parentheses.
    change: str

    @property
    def key(self) -> str:
        return hashlib.sha256(self.name.encode()).hexdigest()[:12]


def mask(text: str) -> str:
    """Blanks comments, literals, assertions and log calls without moving anything, and cuts off the tests."""
    code = NOT_CODE.sub(lambda it: (" " if it[0].startswith("//") else "_") * len(it[0]), text)
    code = re.split(r"#\[cfg\(test\)\]\n(?:pub\S* )?mod \w+ {", code)[0]
    for call in re.finditer(r"(?:assert\w*!|log::\w+!|reached_if)\(", code):
        end = scan(code, call.end(), re.compile(r"\)"))
        code = code[: call.end()] + "_" * (end - call.end()) + code[end:]
    return code


def scan(code: str, at: int, stop: re.Pattern[str]) -> int:
    """Returns the first match of `stop` outside brackets."""
    depth = 0
    while at < len(code) and (depth or not stop.match(code, at)):
        depth += (code[at] in "([{") - (code[at] in ")]}")
        at += 1
    return at


def operand_start(code: str, at: int) -> int:
    depth = 0
    while at and (depth or not BEFORE.search(code, max(at - 8, 0), at)):
        at -= 1
        depth += (code[at] in ")]}") - (code[at] in "([{")
    return scan(code, at, re.compile(r"\S"))


def chain(code: str, at: int) -> list[tuple[int, int]]:
    """Returns the operands of the expression that starts here."""
    value = scan(code, at, re.compile(r"\s=\s")) if code.startswith("let ", at) else at
    end = at + len(code[at : scan(code, value, AFTER)].rstrip())
    operator = OPERATOR.match(code, end)
    return [(at, end), *(chain(code, operator.end()) if operator else [])]


def spans(code: str) -> Iterator[tuple[int, int, str]]:
    seen: set[int] = set()
    keywords = {it.end(): it[0] for it in re.finditer(r"\b(?:if|while) |\.filter\(\|[^|]*\| (?!{)", code)}
    starts = [(at, at) for at in keywords] + [(it.start(), operand_start(code, it.start())) for it in OPERATOR.finditer(code)]
    for found_at, start in starts:
        if found_at in seen or re.match(r"(?:if|match) ", code[start:]):
            continue
        operands = chain(code, start)
        seen.update(end for _, end in operands)
        # `&&` binds more tightly, so the expression is a list of alternatives.
        alternatives = [[operands[0]]]
        for before, operand in pairwise(operands):
            if "||" in code[before[1] : operand[0]]:
                alternatives.append([])
            alternatives[-1].append(operand)
        keyword = keywords.get(start, "")
        for terms in alternatives:
            tests = [it for it in terms if not re.match(r"(?:let|if|match) ", code[it[0] : it[1]])]
            if len(terms) > 1 or (keyword.startswith(".filter") and len(operands) == 1):
                yield from ((*it, "always") for it in tests)
            if keyword == "if " and len(alternatives) == 1:
                yield terms[0][0], terms[-1][1], "never" if tests == terms else "unmatched"
            elif len(alternatives) > 1 and tests == terms:
                yield terms[0][0], terms[-1][1], "never"


def find(file: str, text: str) -> list[Condition]:
    """Returns a file's conditions. Their names have no line numbers, and so survive edits elsewhere."""
    code = mask(text)
    conditions = []
    uses: Counter[str] = Counter()
    for start, end, change in sorted(set(spans(code))):
        functions = re.findall(r"(const )?fn (\w+)", code[:start])
        if not functions or functions[-1][0]:
            continue
        source = " ".join(re.sub(r"//.*", "", text[start:end]).split())
        name = f"{file.removeprefix('src/')} {functions[-1][1]}: {change} `{source}`"
        uses[name] += 1
        name += f" ({uses[name]})" if uses[name] > 1 else ""
        conditions.append(Condition(name, file, text.count("\n", 0, start) + 1, start, end, change))
    return conditions


def instrument(text: str, conditions: Sequence[Condition], switch: str) -> str:
    """Adds the switches. `switch` is a Rust expression, with `%s` for a condition's key."""
    insertions = []
    for it in conditions:
        suffix = {"always": " || %s)", "never": " && !%s)", "unmatched": " && !%s"}[it.change] % (switch % it.key)
        insertions += [(it.start, 0, "" if it.change == "unmatched" else "("), (it.end, -it.start, suffix)]
    for at, _, addition in sorted(insertions, reverse=True):
        text = text[:at] + addition + text[at:]
    return text
