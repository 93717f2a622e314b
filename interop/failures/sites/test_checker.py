"""The check of histories finds planted faults."""

import unittest

from history import Operation, check

PUTS = [Operation(False, "key", "old", start=0, end=1, revision=2), Operation(False, "key", "new", start=2, end=4, revision=3)]
LOG = {2: ("key", "old"), 3: ("key", "new")}


def read(value, start, revision):
    return Operation(True, "key", value, start, start + 0.1, revision)


def rejects(reason, history, log):
    unittest.TestCase().assertRaisesRegex(AssertionError, reason, check, history, log)


def test_stale_read():
    check([*PUTS, read("old", 3, 2), read("new", 3.5, 3)], LOG)
    rejects("stale revision", [*PUTS, read("new", 3, 3), read("old", 3.5, 2)], LOG)
    rejects("stale revision", [*PUTS, read("old", 5, 2)], LOG)
    rejects("wrong value", [*PUTS, read("old", 5, 3)], LOG)


def test_lost_write():
    rejects("lost write", PUTS, {2: LOG[2]})
    rejects("lost write", [*PUTS, Operation(False, "key", "other", start=5, end=6, revision=3)], LOG | {3: ("key", "other")})


def test_unanswered_write():
    history, pair = [*PUTS, Operation(False, "key", "open", start=0)], ("key", "open")
    check(history, LOG)
    check(history, LOG | {4: pair})
    rejects("repeated write", history, LOG | {4: pair, 5: pair})
    rejects("wrong value", [*history, read("open", 5, 4)], LOG)
