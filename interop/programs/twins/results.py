"""The saved runs, and the verdicts that follow from them."""

import dataclasses
import fnmatch
import hashlib
import json
import pathlib
import tomllib

from harm import Harm
from plan import SETUPS

HERE = pathlib.Path(__file__).resolve().parent
SYSTEMS = ("quorate", "etcd")
RUNS_MAX, MAJORITY = 3, 2
ACCEPTED = tomllib.loads((HERE / "accepted.toml").read_text()).get("accepted", [])


def undocumented() -> list[str]:
    """Returns the quotations of accepted.toml that the manual lacks."""
    page = (HERE.parents[2] / "docs/compatibility.md").read_text()
    return [entry["quotation"] for entry in ACCEPTED if not entry["quotation"] or entry["quotation"] not in page]


@dataclasses.dataclass(frozen=True)
class Cell:
    event: str
    setup: str
    program: str
    # Quorate's harm and etcd's.
    runs: list[tuple[Harm, Harm]]

    @property
    def name(self) -> str:
        return f"{self.setup}/{self.program}"

    def unaccepted(self, ours: Harm, etcd: Harm) -> list[str]:
        accepted = []
        for entry in ACCEPTED:
            if all(any(fnmatch.fnmatch(name, pattern) for pattern in entry[key]) for key, name in [("events", self.event), ("programs", self.name)]):
                accepted += entry["harm"]
        return [kind for kind in ours.beyond(etcd) if kind not in accepted]

    def verdict(self) -> str:
        """`open` needs another run."""
        worse = sum(bool(self.unaccepted(*run)) for run in self.runs)
        if worse >= MAJORITY:
            return "worse"
        if not self.runs or (worse and len(self.runs) < RUNS_MAX):
            return "open"
        if 2 * sum(bool(ours.beyond(etcd)) for ours, etcd in self.runs) > len(self.runs):
            return "accepted"
        return "better" if 2 * sum(bool(etcd.beyond(ours)) for ours, etcd in self.runs) > len(self.runs) else "same"


class Results:
    """One file for each system, setup, event and run. Quorate's files belong to one binary."""

    def __init__(self, folder: pathlib.Path, server: pathlib.Path) -> None:
        self.folders = {"etcd": folder / "etcd", "quorate": folder / f"quorate-{hashlib.sha256(server.read_bytes()).hexdigest()[:12]}"}
        for each in self.folders.values():
            each.mkdir(parents=True, exist_ok=True)

    def path(self, system: str, setup: str, event: str, run: int) -> pathlib.Path:
        return self.folders[system] / f"{event}.{setup}.{run}.json"

    def cells(self, setup: str, event: str) -> list[Cell]:
        runs = []
        for run in range(RUNS_MAX):
            paths = [self.path(system, setup, event, run) for system in SYSTEMS]
            if all(path.exists() for path in paths):
                runs.append([json.loads(path.read_text()) for path in paths])
        return [Cell(event, setup, name, [(Harm(**ours[name]), Harm(**etcd[name])) for ours, etcd in runs]) for name in SETUPS[setup].programs]
