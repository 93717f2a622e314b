"""A client that writes numbered objects while a procedure runs, and then checks that the acknowledged ones exist."""

import http.client
import itertools
import json
import ssl
import threading
import time
import urllib.request
from collections.abc import Callable
from typing import Any, Self

from clusters import eventually
from machines import TIMEOUT, step

FAILURES = (OSError, http.client.HTTPException)


def call(url: str, body: object = None, tls: ssl.SSLContext | None = None, timeout: int = 30) -> Any:
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=timeout, context=tls) as response:
        return json.load(response)


class Writer:
    def __init__(self, write: Callable[[int], object], read: Callable[[], set[int]]) -> None:
        self.write, self.read = write, read
        self.acknowledged: dict[int, float] = {}
        self.is_done = threading.Event()

    def __enter__(self) -> Self:
        threading.Thread(target=self.run, daemon=True).start()
        self.check()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        if failure is None:
            self.check()
            pause = max(later - earlier for earlier, later in itertools.pairwise(list(self.acknowledged.values())))
            step(f"all {len(self.acknowledged)} acknowledged writes exist; the longest pause took {pause:.1f} s")
        self.is_done.set()

    def run(self) -> None:
        for number in itertools.count():
            if self.is_done.wait(0.3):
                return
            try:
                self.write(number)
            except FAILURES:
                continue
            self.acknowledged[number] = time.monotonic()

    def check(self) -> None:
        before = len(self.acknowledged)
        eventually("further writes", lambda: len(self.acknowledged) > before + 2, TIMEOUT)
        expected = set(self.acknowledged)
        lost = expected - self.read()
        assert not lost, f"acknowledged writes are lost: {sorted(lost)}"
