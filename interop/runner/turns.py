"""Chooses the long suites of a run that has no time for all."""

import random
from collections.abc import Callable, Iterator

from table import Step

# A Xeon at 2.0 GHz builds this many times as long as the machine of the table's times.
SLOWEST_MACHINE = 2.5


def finishing(suites: list[Step], cost: Callable[[Step], float], seconds_left: float) -> list[Step]:
    """Returns the suites that even a slow machine finishes in time. A run that is killed has no result for any suite."""
    return [suite for suite in suites if cost(suite) * SLOWEST_MACHINE <= seconds_left]


def take(suites: list[Step], commit: str, cost: Callable[[Step], float], seconds_left: Callable[[], float]) -> Iterator[Step]:
    """Yields the suites whose turn it is. The caller runs each before it asks for the next.

    The commit chooses the first one, which runs even if there is no time left: a slow machine must not leave the longest
    suites out for good. Those are more often first, because they seldom fit after another one. The others follow in the order
    of the table, in which neighbors share their prerequisites.
    """
    if not suites:
        return
    (first,) = random.Random(commit).choices(range(len(suites)), weights=[cost(suite) for suite in suites])
    yield suites[first]
    for suite in suites[first + 1 :] + suites[:first]:
        if cost(suite) <= seconds_left():
            yield suite
