"""Chooses the long suites of a run that has no time for all."""

import math
import random
from collections.abc import Callable, Iterator

from table import Step

# A Xeon at 2.0 GHz needs this many times the table's time for a build. Suites that mostly wait differ less.
SLOWEST_MACHINE = 2.5


def take(
    suites: list[Step],
    commit: str,
    cost: Callable[[Step], float],
    seconds_left: Callable[[], float],
    seconds_to_cut_off: Callable[[], float] = lambda: math.inf,
) -> Iterator[Step]:
    """Yields the suites whose turn it is. The caller runs each before it asks for the next.

    The commit chooses the first one, which runs even if there is no time left: a slow machine must not leave the longest
    suites out for good. Those are more often first, because they seldom fit after another one. The others follow in the order
    of the table, in which neighbors share their prerequisites.

    No suite begins that a slow machine would not finish before the cut-off, because a run that is killed has no result at all.
    """

    def finishes(suite: Step) -> bool:
        return cost(suite) * SLOWEST_MACHINE <= seconds_to_cut_off()

    suites = [suite for suite in suites if finishes(suite)]
    if not suites:
        return
    (first,) = random.Random(commit).choices(range(len(suites)), weights=[cost(suite) for suite in suites])
    yield suites[first]
    for suite in suites[first + 1 :] + suites[:first]:
        if cost(suite) <= seconds_left() and finishes(suite):
            yield suite
