"""Reads suites.toml, whose first lines explain the fields."""

import dataclasses
import fnmatch
import graphlib
import pathlib
import tomllib

SECTIONS = ["prerequisites", "always", "groups", "release"]


@dataclasses.dataclass(frozen=True)
class Step:
    """A suite or a prerequisite."""

    name: str
    run: str
    needs: list[str] = dataclasses.field(default_factory=list)
    seconds: int = 1
    limit: int = 900
    size: str = ""
    skip: str = ""

    def __post_init__(self) -> None:
        for field, kind in {"run": str, "needs": list, "seconds": int, "limit": int, "size": str, "skip": str}.items():
            if not isinstance(getattr(self, field), kind):
                raise TypeError(f"{field} is no {kind.__name__}")
        if not self.run.strip() or min(self.seconds, self.limit) < 1:
            raise ValueError(f"{self.name} needs a script, and times of at least 1")


@dataclasses.dataclass(frozen=True)
class Table:
    prerequisites: dict[str, Step]
    always: list[Step]
    groups: dict[str, list[Step]]
    release: list[Step]

    @property
    def tiers(self) -> dict[str, list[Step]]:
        return {"always": self.always, **self.groups, "release": self.release}

    @property
    def suites(self) -> list[Step]:
        return [suite for tier in self.tiers.values() for suite in tier]

    def seconds(self, suites: list[Step]) -> int:
        """Returns the usual time of the suites and their prerequisites."""
        prerequisites = {step.name: step for suite in suites for step in self.needed_by(suite)}
        return sum(step.seconds for step in [*prerequisites.values(), *suites])

    def seconds_after_always(self, suites: list[Step]) -> int:
        return self.seconds(self.always + suites) - self.seconds(self.always)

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


def steps(section: str, rows: object, earlier: dict[str, Step]) -> list[Step]:
    """Reads one table, and adds its steps to `earlier`."""
    if not isinstance(rows, dict):
        raise ValueError(f"{section} is no table")  # noqa: TRY004 - a mistake in the file, not of the caller
    for name, fields in rows.items():
        if name in earlier:
            raise ValueError(f"two suites are named {name}")
        if not isinstance(fields, dict):
            raise ValueError(f"{name} in [{section}] is no table")  # noqa: TRY004 - a mistake in the file, not of the caller
        if like := str(fields.pop("like", "")):
            if like not in earlier:
                raise ValueError(f"{name} is like {like}, which is no earlier suite")
            fields = {"run": earlier[like].run, "needs": earlier[like].needs, **fields}
        try:
            earlier[name] = Step(name, **fields)
        except TypeError as error:
            raise ValueError(f"{name} in [{section}]: {error}") from error
    return [earlier[name] for name in rows]


def load(path: pathlib.Path) -> Table:
    """Raises ValueError for a mistake anywhere in the table, so that it does not wait for its suite's turn."""
    sections = tomllib.loads(path.read_text(encoding="utf-8-sig"))
    for section, rows in sections.items():
        if section not in SECTIONS or not isinstance(rows, dict):
            raise ValueError(f"[{section}] is none of the tables {', '.join(SECTIONS)}")
    suites: dict[str, Step] = {}
    table = Table(
        prerequisites={step.name: step for step in steps("prerequisites", sections.get("prerequisites", {}), {})},
        always=steps("always", sections.get("always", {}), suites),
        groups={name: steps(f"groups.{name}", rows, suites) for name, rows in sections.get("groups", {}).items()},
        release=steps("release", sections.get("release", {}), suites),
    )
    if not table.always:
        raise ValueError("[always] has no suite")
    for name, group in table.groups.items():
        if not group or name in SECTIONS:
            raise ValueError(f"[groups.{name}] needs a suite, and a name that no other table has")
    # A cycle raises a ValueError.
    graphlib.TopologicalSorter({name: step.needs for name, step in table.prerequisites.items()}).prepare()
    for suite in table.suites:
        if suite.skip:
            raise ValueError(f"{suite.name} has `skip`, which is for prerequisites")
        table.needed_by(suite)
    return table
