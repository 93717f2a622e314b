"""Whether one system harms a program more often than the other system does.

The rules do not know which system is which, so `better` needs the same evidence as `worse`.

Each client of the twin serves once as the baseline. On both sides, a client *fails* if its harm is
beyond that baseline. For example, the twin's pauses are 1, 1 and 9 s. Pauses of 9, 9 and 1 s are
two failures against one, which chance explains. Three pauses of 30 s are three failures against
none, with 9 s as the baseline.

A client below the twin's median is no baseline: one lucky pause of 6 s would put the limit between
the twin's usual 12 s and the other side's 13 s.
"""

import enum
import math
import statistics
from collections.abc import Sequence
from typing import NamedTuple

from harm import Harm

# For each run, the harm of each client.
Runs = Sequence[Sequence[Harm]]
RUNS_MIN = 3
RUNS_MAX = 6
# Three failures of three against none have exactly the first probability.
CHANCE_SHOWN = 0.05
CHANCE_SUSPECTED = 0.1


class Strength(enum.IntEnum):
    NONE = 0
    # Another run is needed.
    SUSPECTED = 1
    SHOWN = 2


class Excess(NamedTuple):
    """One kind of harm that more clients have on one side than on its twin."""

    kind: str
    strength: Strength
    failures: int
    twin_failures: int


def chance(failures: int, twin_failures: int, clients: int) -> float:
    """Fisher's exact test: how likely one of two equal systems gets so many of the failures."""
    total = failures + twin_failures
    ways = 0
    for count in range(failures, total + 1):
        ways += math.comb(clients, count) * math.comb(clients, total - count)
    return ways / math.comb(2 * clients, total)


def weigh(kind: str, baseline: Harm, runs: Runs, twin_runs: Runs) -> Excess:
    by_run = [sum(kind in harm.beyond(baseline) for harm in run) for run in runs]
    failures = sum(by_run)
    twin_failures = sum(kind in harm.beyond(baseline) for run in twin_runs for harm in run)
    clients = sum(map(len, runs))
    failed_runs = sum(map(bool, by_run))
    probability = chance(failures, twin_failures, clients)
    # The clients of one run share its elections, and each adds a baseline. So more clients need a
    # lower probability, and cannot replace runs.
    is_shown = failed_runs >= RUNS_MIN and probability <= CHANCE_SHOWN / len(runs[0])
    is_suspected = 2 * (failures - twin_failures) >= clients or probability <= CHANCE_SUSPECTED
    # A stuck client needs an operator, so one counts however many others recover.
    if kind == "stuck" and failures and not twin_failures:
        is_shown = failed_runs > 1
        is_suspected = True

    strength = Strength.NONE
    if is_shown:
        strength = Strength.SHOWN
    elif is_suspected and len(runs) < RUNS_MAX:
        strength = Strength.SUSPECTED
    return Excess(kind, strength, failures, twin_failures)


def excesses(runs: Runs, twin_runs: Runs) -> list[Excess]:
    """Returns the kinds of harm that `runs` has more often: the shown ones, then the suspected."""
    assert list(map(len, runs)) == list(map(len, twin_runs)), "both sides have as many clients"
    twins = [harm for run in twin_runs for harm in run]
    found = []
    for kind in Harm().figures():
        median = statistics.median_low(harm.figures()[kind] for harm in twins)
        baselines = [harm for harm in twins if harm.figures()[kind] >= median]
        weighed = [weigh(kind, baseline, runs, twin_runs) for baseline in baselines]
        if any(each.strength for each in weighed):
            found.append(max(weighed, key=lambda each: each.strength))
    return sorted(found, key=lambda each: -each.strength)
