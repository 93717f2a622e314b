"""Presents results: on the terminal, and as a section of the performance page."""

import fnmatch
import pathlib
import re
import statistics
import textwrap
import tomllib
from collections.abc import Mapping, Sequence

from results import Figure, Quantity, Results

SECTION = re.compile(r"(?<=<!-- width -->\n).*?(?=<!-- end -->)", re.DOTALL)

# The rows that the page shows whatever their ratios are.
LISTS = {
    "objects-pages-500": "20,000 objects of 4.5 KB, in pages of 500",
    "objects-pages-10000": "the same, in pages of 10,000",
    "objects-range-stream": "the same, by `RangeStream`",
    "encrypted-pages-500": "20,000 encrypted values of 4.5 KB, in pages of 500",
    "encrypted-pages-10000": "the same, in pages of 10,000",
    "encrypted-range-stream": "the same, by `RangeStream`",
    "manifests-pages-10000": "60,000 texts of 100 B to 20 KB, in pages of 10,000",
    "list-200k": "200,000 documents of 1 KB, in one response",
}


def amount(value: float, quantity: str) -> str:
    if quantity in (Quantity.CPU, Quantity.WALL):
        units = {"s": 1.0, "ms": 1e-3, "µs": 1e-6}
    else:
        units = {"GiB": 2.0**30, "MiB": 2.0**20, "KiB": 2.0**10}
    unit = next((unit for unit, size in units.items() if value >= size), list(units)[-1])
    number = value / units[unit]
    return f"{number:.{0 if number >= 99.95 else 1 if number >= 9.995 else 2}f} {unit}"


def cells(figure: Figure) -> list[str]:
    return [amount(figure.reference, figure.quantity), amount(figure.subject, figure.quantity), f"{figure.ratio:.2f}"]


def line(figure: Figure) -> str:
    return _columns(figure.name, *cells(figure))


def _columns(name: str, reference: str, subject: str, ratio: str) -> str:
    return f"{name:32}{reference:>16}{subject:>16}{ratio:>8}"


def worst_first(results: Results) -> list[Figure]:
    return sorted(results.figures, key=lambda figure: figure.subject / figure.reference, reverse=True)


def counts(results: Results) -> str:
    ratios = [figure.ratio for figure in results.figures]
    above_one, above_half = (sum(ratio > bound for ratio in ratios) for bound in (1, 0.5))
    median = statistics.median(ratios)
    return f"Of {len(ratios)} figures, {above_one} {'is' if above_one == 1 else 'are'} above 1.0 and {above_half} above 0.5. The median ratio is {median:.2f}."


def summary(results: Results) -> str:
    """Returns all figures, the worst first, and then every row that has none."""
    lines = []
    if results.figures:
        lines += [_columns("figure", results.reference, results.subject, "ratio"), *map(line, worst_first(results)), "", counts(results)]
    lines += [f"The reference cannot run {row}: {reason}" for row, reason in results.unsupported.items()]
    lines += [f"FAILED: {row}: {reason}" for row, reason in results.failed.items()]
    if results.unfinished:
        lines.append(f"NOT RUN: {' '.join(results.unfinished)}")
    return "\n".join(lines)


def load_reasons(path: pathlib.Path) -> dict[str, str]:
    reasons = tomllib.loads(path.read_text())
    for pattern, reason in reasons.items():
        if not isinstance(reason, str):
            raise ValueError(f"{path}: the reason for {pattern} is not a string")  # noqa: TRY004
    return {pattern: " ".join(reason.split()) for pattern, reason in reasons.items()}


def section(results: Results, all_rows: Sequence[str], reasons: Mapping[str, str]) -> str:
    """Returns the text for the performance page. Raises ValueError if it would not tell the whole story."""
    if not results.reference.startswith("etcd "):
        raise ValueError(f"the page needs a run beside etcd, not beside {results.reference}")
    measured = {figure.row for figure in results.figures}
    if missing := [row for row in all_rows if row not in measured]:
        raise ValueError(f"the page needs all rows, and {len(missing)} have no figures: {textwrap.shorten(' '.join(missing), 200)}")
    worse = [(figure, _reason(figure, reasons)) for figure in worst_first(results) if figure.ratio > 1]
    if unexplained := [f"{figure.name} ({figure.ratio:.2f})" for figure, reason in worse if not reason]:
        raise ValueError(f"reasons.toml has no reason for: {'; '.join(unexplained)}")

    rounds = f" and `--rounds {results.rounds}`" if results.rounds else ""
    run = f"Measured in {results.seconds / 60:.0f} minutes on {results.machine}, with `{results.subject}`{rounds}, beside {results.reference}."
    by_name = {figure.name: figure for figure in results.figures}
    parts = [
        textwrap.fill(f"{counts(results)} {run}", 100, break_on_hyphens=False),
        _table("| CPU time of a list beyond the cache | etcd | Quorate | ratio |", "|---|--:|--:|--:|",
               [[text, *cells(by_name[row])] for row, text in LISTS.items()]),
    ]  # fmt: skip
    if worse:
        rows = [[f"`{figure.name}`", *cells(figure), reason] for figure, reason in worse]
        parts.append(_table("| figure above 1.0 | etcd | Quorate | ratio | reason |", "|---|--:|--:|--:|---|", rows))
    return "\n\n".join(parts)


def _reason(figure: Figure, reasons: Mapping[str, str]) -> str:
    return next((reason for pattern, reason in reasons.items() if fnmatch.fnmatchcase(figure.name, pattern)), "")


def _table(head: str, rule: str, rows: list[list[str]]) -> str:
    return "\n".join([head, rule, *("| " + " | ".join(cell.replace("|", r"\|") for cell in row) + " |" for row in rows)])


def replace_section(page: str, text: str) -> str:
    changed, count = SECTION.subn(lambda _: f"\n{text}\n\n", page)
    if count != 1:
        raise ValueError("the page needs one line `<!-- width -->`, and `<!-- end -->` after it")
    return changed
