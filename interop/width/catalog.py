"""What rows and fixtures are, and how a command line selects them."""

import dataclasses
import fnmatch
from collections.abc import Callable, Sequence

from results import Quantity
from servers import Side

type Step = Callable[[Side], None]


@dataclasses.dataclass(frozen=True)
class Row:
    name: str
    fixture: Fixture
    # Runs one round on one side, and notes a sample of each quantity.
    measure: Step
    quantities: Sequence[Quantity]
    rounds: int
    # Whether the fixture has no data for further rounds.
    is_limited: bool


class Fixture:
    """Servers with data. Its rows share them, and run in the order of their definition."""

    def __init__(self, set_up: Step, name: str = "") -> None:
        self.set_up = set_up
        self.name = name or _name_of(set_up)
        self.rows: list[Row] = []

    def add(self, name: str, measure: Step, *, quantities: Sequence[Quantity] = (Quantity.CPU,), rounds: int = 3, is_limited: bool = False) -> None:
        self.rows.append(Row(name, self, measure, quantities, rounds, is_limited))

    def row(self, *, quantities: Sequence[Quantity] = (Quantity.CPU,), rounds: int = 3, is_limited: bool = False) -> Callable[[Step], Step]:
        """Adds the decorated function as a row with its name."""

        def register(measure: Step) -> Step:
            self.add(_name_of(measure), measure, quantities=quantities, rounds=rounds, is_limited=is_limited)
            return measure

        return register


def _name_of(step: Step) -> str:
    return step.__name__.replace("_", "-")


def select(rows: Sequence[Row], patterns: Sequence[str]) -> list[Row]:
    """Returns the rows that the patterns name, or all. Raises ValueError for a pattern that names none."""

    def matches(row: Row, pattern: str) -> bool:
        return fnmatch.fnmatchcase(f"@{row.fixture.name}" if pattern.startswith("@") else row.name, pattern)

    for pattern in patterns:
        if not any(matches(row, pattern) for row in rows):
            raise ValueError(f"no row matches {pattern}; --list names them")
    return [row for row in rows if not patterns or any(matches(row, pattern) for pattern in patterns)]
