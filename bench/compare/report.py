"""Formats measurements as Markdown tables and as an SVG chart."""

from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from html import escape
from statistics import median

# The name of another Caprock binary that is measured in the same run.
BASELINE = "Baseline"
BAR_SPACING = 21


@dataclass(frozen=True)
class Row:
    name: str
    unit: str
    higher_is_better: bool


# The value of each round, by row and system.
Results = dict[Row, dict[str, list[float]]]


def two_digits(value: float) -> str:
    """Rounds to two significant digits, because rounds differ by more than the third."""
    return f"{Decimal(f'{value:.1e}'):,f}"


def figure(values: list[float], unit: str) -> str:
    return f"{two_digits(median(values))} {unit}".strip()


def ratio(row: Row, values: dict[str, list[float]]) -> str:
    """Compares Caprock with the best other system, or else with the baseline.

    Returns the median and the range over the rounds.
    """
    best = max if row.higher_is_better else min
    peers = (own for system, own in values.items() if system not in ("Caprock", BASELINE))
    peer = best(peers, key=median, default=values.get(BASELINE))
    if peer is None:
        return ""
    pairs = zip(values["Caprock"], peer, strict=True)
    ratios = [ours / theirs if row.higher_is_better else theirs / ours for ours, theirs in pairs]
    return f"{two_digits(median(ratios))} ({two_digits(min(ratios))} to {two_digits(max(ratios))})"


def table(results: Results) -> Iterator[str]:
    systems = list(dict.fromkeys(system for values in results.values() for system in values))
    yield f"| | {' | '.join(systems)} | Ratio |"
    yield "|---" * (len(systems) + 2) + "|"
    for row, values in results.items():
        cells = [figure(values[system], row.unit) if system in values else "" for system in systems]
        yield f"| {row.name} | {' | '.join(cells)} | {ratio(row, values)} |"


def panel(row: Row, values: dict[str, list[float]]) -> Iterator[str]:
    """Draws one bar for each system, on a linear scale that starts at zero."""
    better = "higher" if row.higher_is_better else "lower"
    yield f'<text font-weight="600">{escape(row.name.replace("`", ""))}</text>'
    yield f'<text y="16" font-size="11" fill="#59636e">{better} is better</text>'
    longest = max(map(median, values.values()))
    for number, (system, own) in enumerate(values.items()):
        top, width = 26 + BAR_SPACING * number, max(1, round(200 * median(own) / longest))
        colour = "#c2571a" if system == "Caprock" else "#9aa5b1"
        yield f'<text y="{top + 12}">{system}</text>'
        yield f'<rect x="100" y="{top}" width="{width}" height="15" rx="2" fill="{colour}"/>'
        yield f'<text x="{106 + width}" y="{top + 12}">{escape(figure(own, row.unit))}</text>'


def chart(results: Results, notes: list[str]) -> Iterator[str]:
    """Draws two panels in each line, and the notes below them."""
    bars, tops = [len(values) for values in results.values()], [28]
    for first in range(0, len(bars), 2):
        tops.append(tops[-1] + 57 + BAR_SPACING * max(bars[first : first + 2]))
    height = tops[-1] + 16 * len(notes)
    yield (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 860 {height}" width="860" '
        'font-family="sans-serif" font-size="13" fill="#1f2328">'
    )
    yield '<rect width="100%" height="100%" fill="white"/>'
    for number, (row, values) in enumerate(results.items()):
        yield f'<g transform="translate({20 + 425 * (number % 2)} {tops[number // 2]})">'
        yield from panel(row, values)
        yield "</g>"
    for number, note in enumerate(notes):
        top = tops[-1] + 16 * number
        yield f'<text x="20" y="{top}" font-size="11" fill="#59636e">{escape(note)}</text>'
    yield "</svg>"
