"""Reads suites.toml, whose first lines explain the fields."""

import dataclasses
import fnmatch
import graphlib
import pathlib
import tomllib


@dataclasses.dataclass(frozen=True)
class Step:
    """A suite or a prerequisite."""

    name: str
    run: str
    needs: list[str] = dataclasses.field(default_factory=list)
    seconds: int = 1
    limit: int = 900
    skip: str = ""

    def __post_init__(self) -> None:
        for field, kind in {"run": str, "needs": list, "seconds": int, "limit": int, "skip": str}.items():
            if not isinstance(getattr(self, field), kind):
                raise TypeError(f"{field} is no {kind.__name__}")
        if not self.run.strip() or min(self.seconds, self.limit) < 1:
            raise ValueError(f"{self.name} needs a script, and times of at least 1")


@dataclasses.dataclass(frozen=True)
class Table:
    prerequisites: dict[str, Step]
    always: list[Step]
    turns: list[Step]

    @property
    def suites(self) -> list[Step]:
        return self.always + self.turns

    def needed_by(self, step: Step) -> list[Step]:
        """Returns all prerequisites of a step, each after its own."""
        found: dict[str, Step] = {}
        for name in step.needs:
            if name not in self.prerequisites:
                raise ValueError(f"{step.name} needs {name}, which is no prerequisite")
            for indirect in self.needed_by(self.prerequisites[name]):
                found[indirect.name] = indirect
            found[name] = self.prerequisites[name]
        return list(found.values())

    def select(self, patterns: list[str]) -> list[Step]:
        """Returns the suites that shell patterns name, in the order of the patterns."""
        found: dict[str, Step] = {}
        for pattern in patterns:
            matching = {suite.name: suite for suite in self.suites if fnmatch.fnmatchcase(suite.name, pattern)}
            if not matching:
                raise ValueError(f"no suite is named {pattern}; --list prints the names")
            found.update(matching)
        return list(found.values())


def load(path: pathlib.Path) -> Table:
    """Raises ValueError for a mistake anywhere in the table, so that it does not wait for its suite's turn."""
    sections: dict[str, list[Step]] = {"prerequisites": [], "always": [], "turns": []}
    for section, rows in tomllib.loads(path.read_text(encoding="utf-8-sig")).items():
        if section not in sections or not isinstance(rows, dict):
            raise ValueError(f"[{section}] is none of the tables {', '.join(sections)}")
        for name, fields in rows.items():
            try:
                sections[section].append(Step(name, **fields))
            except TypeError as error:
                raise ValueError(f"{name} in [{section}]: {error}") from error
    table = Table({step.name: step for step in sections["prerequisites"]}, sections["always"], sections["turns"])
    if not table.always:
        raise ValueError("[always] has no suite")
    # A cycle raises a ValueError.
    graphlib.TopologicalSorter({name: step.needs for name, step in table.prerequisites.items()}).prepare()
    names = [suite.name for suite in table.suites]
    for suite in table.suites:
        if names.count(suite.name) > 1:
            raise ValueError(f"two suites are named {suite.name}")
        if suite.skip:
            raise ValueError(f"{suite.name} has `skip`, which is for prerequisites")
        table.needed_by(suite)
    return table
