"""Formats cells as Markdown. Each pair of figures is Quorate's, then etcd's."""

import statistics
from collections.abc import Iterable

from plan import family
from results import SYSTEMS, Cell

# The first that a family has stands for it.
VERDICTS = ["worse", "open", "accepted", "better", "same"]


def markdown(header: list[str], rows: Iterable[list[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [header, ["---"] * len(header), *rows])


def summary(cells: list[Cell]) -> str:
    cell = min(cells, key=lambda each: VERDICTS.index(each.verdict()))
    verdict = cell.verdict()
    if verdict == "same":
        return verdict
    for ours, etcd in cell.runs:
        kinds = {"better": etcd.beyond(ours), "accepted": ours.beyond(etcd)}.get(verdict, cell.unaccepted(ours, etcd))
        if kinds:
            label = verdict if verdict == "better" else f"**{verdict}**"
            share = f" ({sum(each.verdict() == verdict for each in cells)} of {len(cells)})" if len(cells) > 1 else ""
            return f"{label}{share}: {kinds[0]} {ours.figures()[kinds[0]]:.0f}/{etcd.figures()[kinds[0]]:.0f}"
    return "**not run**"


def table(cells: list[Cell]) -> str:
    rows: dict[str, dict[str, list[Cell]]] = {}
    for cell in cells:
        rows.setdefault(cell.event, {}).setdefault(family(cell.program), []).append(cell)
    return markdown(["event", *rows[cells[0].event]], ([event, *map(summary, row.values())] for event, row in rows.items()))


def targets(cells: list[Cell]) -> str:
    """For programs with several endpoints: the median of the runs, at the role where it is higher."""
    columns = {
        "stall: longest pause, s": ("pause-25s", "pause"),
        "stall: watch silent, s": ("pause-25s", "silence"),
        "stall: last error, s": ("pause-25s", "last_error"),
        "errors: kill": ("kill", "errors"),
        "errors: empty disk": ("empty-disk", "errors"),
        "errors: replace": ("member-replace", "errors"),
    }

    def figures(name: str, kind: str, field: str) -> str:
        found = [cell for cell in cells if cell.name == name and cell.event.startswith(f"{kind}@") and cell.runs]
        if not found:
            return ""
        return "/".join(f"{max(statistics.median_high(getattr(run[side], field) for run in cell.runs) for cell in found):g}" for side in (0, 1))

    names = dict.fromkeys(cell.name for cell in cells if cell.runs and not cell.name.endswith("/one"))
    return markdown(["program", *columns], ([name, *(figures(name, *column) for column in columns.values())] for name in names))


def details(cells: list[Cell]) -> str:
    lines = []
    for cell in cells:
        lines.append(f"* {cell.event} {cell.name}: {cell.verdict()}")
        for ours, etcd in cell.runs:
            figures = (f"{kind} {value:g}/{etcd.figures()[kind]:g}{'!' * (kind in ours.beyond(etcd))}" for kind, value in ours.figures().items())
            lines.append(f"  * {', '.join(figures)}")
            lines += [f"    * {system}, {message}" for system, harm in zip(SYSTEMS, (ours, etcd)) for message in harm.messages]
    return "\n".join(lines) + "\n"
