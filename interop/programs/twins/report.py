"""Formats cells as Markdown. Each pair of figures is Quorate's, then etcd's."""

import statistics
from collections.abc import Callable, Iterable
from itertools import chain

from evidence import Runs
from plan import family
from results import SYSTEMS, Cell

# The first that a family has stands for it.
VERDICTS = ["worse", "open", "accepted", "better", "not worse", "same"]


def markdown(header: list[str], rows: Iterable[list[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [header, ["---"] * len(header), *rows])


def describe(cell: Cell) -> str:
    """Gives the highest figures of the deciding harm, and how often it occurs if that varies."""
    reason = cell.verdict.reason
    if not reason:
        return ""
    ours = [harm.figures()[reason.kind] for run in cell.ours for harm in run]
    etcd = [harm.figures()[reason.kind] for run in cell.etcd for harm in run]
    text = f": {reason.kind} {max(ours):.0f}/{max(etcd):.0f}"
    counts = [reason.failures, reason.twin_failures]
    if counts == [len(ours), 0]:
        return text
    if cell.verdict.word == "better":
        counts.reverse()
    return f"{text}, in {counts[0]}/{counts[1]} of {len(ours)} tries"


def summary(cells: list[Cell]) -> str:
    cell = min(cells, key=lambda each: VERDICTS.index(each.verdict.word))
    word = cell.verdict.word
    if not cell.verdict.reason:
        return word if cell.ours else "**not run**"
    label = word if word == "better" else f"**{word}**"
    if len(cells) > 1:
        label += f" ({sum(each.verdict.word == word for each in cells)} of {len(cells)})"
    return label + describe(cell)


def table(cells: list[Cell], column: Callable[[str], str]) -> str:
    rows: dict[str, dict[str, list[Cell]]] = {}
    for cell in cells:
        rows.setdefault(cell.event, {}).setdefault(column(cell.program), []).append(cell)
    lines = [[event, *map(summary, row.values())] for event, row in rows.items()]
    return markdown(["event", *rows[cells[0].event]], lines)


def path_of(program: str) -> str:
    return program if program.endswith("/one") else program.split("/")[1].split("-")[0]


def tables(cells: list[Cell]) -> str:
    """Returns the tables that docs/internals/twin-runs.md explains."""
    sections = []
    if direct := [cell for cell in cells if cell.setup != "paths"]:
        sections.append(f"### By program\n\n{table(direct, family)}")
    if indirect := [cell for cell in cells if cell.setup == "paths"]:
        sections.append(f"### By path\n\n{table(indirect, path_of)}")
    sections.append(f"### Figures\n\n{targets(cells)}")
    return "\n".join(sections)


def targets(cells: list[Cell]) -> str:
    """Gives the median of the runs, at the role where it is higher."""
    columns = {
        "stall: longest pause, s": ("pause-25s", "pause"),
        "stall: watch silent, s": ("pause-25s", "silence"),
        "stall: last error, s": ("pause-25s", "last_error"),
        "stall: recovery, s": ("pause-25s", "recovery"),
        "errors: kill": ("kill", "errors"),
        "errors: empty disk": ("empty-disk", "errors"),
        "errors: replace": ("member-replace", "errors"),
    }

    def figures(name: str, kind: str, field: str) -> str:
        found = [cell for cell in cells if cell.name == name and cell.event.startswith(f"{kind}@") and cell.ours]
        if not found:
            return ""
        ours = max(median(cell.ours, field) for cell in found)
        etcd = max(median(cell.etcd, field) for cell in found)
        return f"{ours:g}/{etcd:g}"

    def median(runs: Runs, field: str) -> float:
        return float(statistics.median_high(getattr(harm, field) for run in runs for harm in run))

    listed = [cell for cell in cells if cell.setup == "paths" or not cell.name.endswith("/one")]
    names = dict.fromkeys(cell.name for cell in listed if cell.ours)
    return markdown(["program", *columns], ([name, *(figures(name, *column) for column in columns.values())] for name in names))


def details(cells: list[Cell]) -> str:
    lines = []
    for cell in cells:
        lines.append(f"* {cell.event} {cell.name}: {cell.verdict.word}{describe(cell)}")
        for ours, etcd in zip(chain(*cell.ours), chain(*cell.etcd)):
            figures = (f"{kind} {value:g}/{etcd.figures()[kind]:g}{'!' * (kind in ours.beyond(etcd))}" for kind, value in ours.figures().items())
            lines.append(f"  * {', '.join(figures)}")
            lines += [f"    * {system}, {message}" for system, harm in zip(SYSTEMS, (ours, etcd)) for message in harm.messages]
    return "\n".join(lines) + "\n"
