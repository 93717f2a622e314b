"""Chooses the long suites of a run that has no time for all."""

import random
from collections.abc import Callable, Iterator

from table import Step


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
