"""What one event has cost one program, and when that is worse than what it cost its twin."""

import dataclasses
import itertools
from collections.abc import Sequence
from typing import NamedTuple

# A watch without an event for this many seconds is as bad as one that has ended.
SILENCE = 10
# For this many seconds after a fault, a response may be one that the fault has held up. Such a
# response does not show that the program works.
HELD_UP = 1


class Times(NamedTuple):
    start: float
    fault_end: float
    end: float


class Observation(NamedTuple):
    time: float
    kind: str
    text: str = ""


@dataclasses.dataclass(frozen=True)
class Harm:
    """Times are in seconds."""

    errors: int = 0
    # The time spent on failed requests, and the time from the event's start to the last one.
    failing: float = 0
    last_error: float = 0
    ended: int = 0
    lost: int = 0
    # Writes that were applied twice, and locks with two holders.
    repeated: int = 0
    # The longest times without a successful request, and without a watch event.
    pause: float = 0
    silence: float = 0
    # The time from the fault's end until requests and the watch work, and no more requests fail.
    recovery: float = 0
    # It does not work although the cluster is whole again.
    is_stuck: bool = False
    messages: Sequence[str] = ()

    def beyond(self, twin: Harm) -> list[str]:
        """Returns the kinds of harm that the twin lacks, or has clearly less of."""
        # One outage gives many errors if they come at once, and few if they are timeouts. So both measures must be higher.
        has_more_errors = is_clearly_more(self.errors, twin.errors) and is_clearly_more(self.failing, twin.failing)
        kinds = {
            "stuck": self.is_stuck and not twin.is_stuck,
            "lost": self.lost > 2 * twin.lost,
            "repeated": self.repeated > 2 * twin.repeated,
            "errors": has_more_errors or self.errors > 0 == twin.errors,
            "ended": twin.silence < SILENCE and (self.ended > 0 == twin.ended or is_clearly_more(self.ended, twin.ended)),
            "pause": is_clearly_more(self.pause, twin.pause),
            # The silence of a stuck program only tells how long it was observed.
            "silence": not twin.is_stuck and is_clearly_more(self.silence, twin.silence),
            "recovery": not twin.is_stuck and is_clearly_more(self.recovery, twin.recovery),
        }
        return [kind for kind, applies in kinds.items() if applies]

    def figures(self) -> dict[str, float]:
        return {"stuck": int(self.is_stuck), "lost": self.lost, "repeated": self.repeated,
                "errors": self.errors, "ended": self.ended, "pause": self.pause, "silence": self.silence,
                "recovery": self.recovery}


def is_clearly_more(value: float, other: float) -> bool:
    """Leaves room for the randomness of elections and of gRPC's backoff."""
    return value > 1.5 * other + 3


def measure(
    observations: Sequence[Observation], times: Times, has_watch: bool, is_stuck: bool,
) -> Harm:
    start = times.start
    end = times.end

    def of(*kinds: str) -> list[Observation]:
        return [each for each in observations if each.kind in kinds and start <= each.time <= end]

    def longest_without(kind: str) -> float:
        return round(max(later - earlier for earlier, later in itertools.pairwise([start, *(each.time for each in of(kind)), end])), 1)

    # What never works again counts as `stuck`. Renewals are too far apart to be timed.
    recovered = [times.fault_end, *(each.time for each in of("error"))]
    for kind in ("ok", "seen"):
        recovered += [each.time for each in of(kind) if each.time > times.fault_end + HELD_UP][:1]

    requests = itertools.pairwise([Observation(start, "ok"), *of("ok", "error")])
    messages = []
    for kind in ("error", "ended", "lost", "repeated"):
        first: dict[str, str] = {}
        for each in of(kind):
            first.setdefault(each.text, f"{each.time - start:.1f} s, {kind}: {each.text}")
        messages += list(first.values())[:3]
    return Harm(
        errors=len(of("error")),
        failing=round(sum(later.time - earlier.time for earlier, later in requests if later.kind == "error"), 1),
        last_error=round(max((each.time - start for each in of("error")), default=0), 1),
        ended=len(of("ended")),
        lost=len(of("lost")),
        repeated=len(of("repeated")),
        pause=longest_without("ok"),
        silence=longest_without("seen") if has_watch else 0,
        recovery=round(max(recovered) - times.fault_end, 1),
        is_stuck=is_stuck,
        messages=messages,
    )
