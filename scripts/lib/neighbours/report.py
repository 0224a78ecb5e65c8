"""Judges coreslot's figures against Valkey's."""

from typing import NamedTuple

Figures = dict[str, float]


class Limit(NamedTuple):
    figure: str
    unit: str
    most: float | None


def allowance_mib(cores: int) -> int:
    return 16 + cores


def limits(valkey: Figures, cores: int, by_cpu: bool) -> list[Limit]:
    if "peak" not in valkey:  # discovery
        return [Limit(command, "us", 1.5 * cost) for command, cost in valkey.items()]
    wait = "cpu wait" if by_cpu else "wait"
    return [
        Limit(wait, "ms", max(2 * valkey[wait], 20) if cores == 1 else None),
        Limit("peak", "MiB", 1.2 * valkey["peak"] + allowance_mib(cores)),
        Limit("left", "MiB", allowance_mib(cores)),
    ]


def show(number: float | None) -> str:
    return f"{'-':>6}" if number is None else f"{number:6.1f}"


def judge(ours: Figures, valkey: Figures, cores: int, by_cpu: bool) -> tuple[str, bool]:
    """Returns the text of a row, and whether it meets all limits. `ours` is empty if only Valkey ran."""
    cells, misses = [], []
    for figure, unit, most in limits(valkey, cores, by_cpu):
        cells.append(f"{figure} {show(ours.get(figure))} /{show(valkey[figure])} /{show(most)} {unit}")
        if ours and most is not None and ours[figure] > most:
            misses.append(figure)
    if ours:
        cells.append("MISS: " + ", ".join(misses) if misses else "ok")
    return "   ".join(cells), not misses
