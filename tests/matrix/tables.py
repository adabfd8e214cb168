"""Formats the results as Markdown. A cell shows the worse of its runs with and without TLS."""

from collections.abc import Callable
from statistics import median

from client import Cell
from rows import Row

Results = dict[str, dict[str, Cell]]


def at_the_fault(cell: Cell) -> float | None:
    times = [seconds for name, seconds in cell.seconds.items() if name.startswith("fault")]
    return max(times, default=None)


def during_the_absence(cell: Cell) -> float | None:
    return cell.seconds.get("absent")


def text(row: Row, cells: list[Cell], measure: Callable[[Cell], float | None]) -> str:
    if any(cell.problems for cell in cells):
        return "**fails**"
    note = "†" if any(cell.missed_the_fault for cell in cells) else ""
    if any(cell.has_ended for cell in cells):
        return "ends"
    if not row.is_timed:
        return "ok" + note
    times = [
        max(0, seconds - (cell.seconds["healthy"] if row.is_command else 0))
        for cell in cells
        if (seconds := measure(cell)) is not None
    ]
    return f"{max(times):.1f}{note}" if times else "-"


def usual(row: Row, results: Results) -> str:
    """Returns the median time of the round before the fault."""
    runs = [cells[row.name].seconds for cells in results.values()]
    times = [seconds["healthy"] for seconds in runs if "healthy" in seconds]
    return f"{median(times):.1f}" if times and row.is_timed else "-"


def markdown(rows: list[Row], results: Results) -> str:
    columns: dict[str, list[dict[str, Cell]]] = {}
    for name, cells in results.items():
        columns.setdefault(" ".join(name.split("-")[:2]), []).append(cells)
    lines, heads = [], ["usual time", *columns]
    for title, of_commands, measure in [
        ("Seconds until a stream resumes", False, at_the_fault),
        ("Extra seconds of a command that starts with the fault", True, at_the_fault),
        ("Extra seconds of a later command", True, during_the_absence),
    ]:
        lines += [f"| {' | '.join([title, *heads])} |", "|---|" + "--:|" * len(heads)]
        for row in rows:
            if row.is_command == of_commands:
                runs = [[run[row.name] for run in column] for column in columns.values()]
                texts = [text(row, cells, measure) for cells in runs]
                lines.append(f"| {' | '.join([row.title, usual(row, results), *texts])} |")
        lines.append("")
    if any("†" in line for line in lines):
        lines.append("† The client had no connection to the master when the fault began.")
    return "\n".join(lines)
