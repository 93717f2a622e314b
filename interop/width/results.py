"""The results of a run, and their JSON file."""

import dataclasses
import enum
import json
import pathlib
import statistics


class Quantity(enum.StrEnum):
    CPU = "CPU"
    WALL = "wall"
    MEMORY = "memory"
    DISK = "disk"
    WRITTEN = "written"


@dataclasses.dataclass(frozen=True)
class Figure:
    """One quantity of one row, with a sample for each round, in seconds or bytes."""

    row: str
    quantity: str
    reference_samples: list[float]
    subject_samples: list[float]

    @property
    def name(self) -> str:
        return self.row if self.quantity == Quantity.CPU else f"{self.row}, {self.quantity}"

    @property
    def reference(self) -> float:
        return statistics.median(self.reference_samples)

    @property
    def subject(self) -> float:
        return statistics.median(self.subject_samples)

    @property
    def ratio(self) -> float:
        """Rounded as it is printed, so that the report's counts agree with its tables."""
        return round(self.subject / self.reference, 2)


@dataclasses.dataclass
class Results:
    machine: str
    subject: str
    reference: str
    # The SHA-256 of both servers.
    binaries: list[str]
    # The value of --rounds.
    rounds: int | None
    # The rows that were asked for. Each gets figures or an entry in `failed` or `unsupported`, unless the run is stopped.
    rows: list[str]
    seconds: float = 0
    figures: list[Figure] = dataclasses.field(default_factory=list)
    failed: dict[str, str] = dataclasses.field(default_factory=dict)
    unsupported: dict[str, str] = dataclasses.field(default_factory=dict)

    @property
    def unfinished(self) -> list[str]:
        finished = {figure.row for figure in self.figures} | self.failed.keys() | self.unsupported.keys()
        return [row for row in self.rows if row not in finished]

    def save(self, path: pathlib.Path) -> None:
        draft = path.with_name(f"{path.name}.new")
        draft.write_text(json.dumps(dataclasses.asdict(self), indent=1) + "\n")
        draft.replace(path)

    @classmethod
    def load(cls, path: pathlib.Path) -> Results:
        try:
            fields = json.loads(path.read_text())
            fields["figures"] = [Figure(**figure) for figure in fields["figures"]]
            return cls(**fields)
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError(f"{path} has no results: {error}") from None
