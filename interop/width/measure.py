"""Runs rows on both sides, and saves the outcome of each row at once."""

import concurrent.futures
import contextlib
import functools
import itertools
import pathlib
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence

import costs
import report
from catalog import Fixture, Row, Step
from programs import Programs
from results import Figure, Results
from servers import Side, Unsupported


class RowError(Exception):
    """A row has no figures."""

    def __init__(self, text: str, *, is_unsupported: bool = False) -> None:
        super().__init__(text)
        self.is_unsupported = is_unsupported


class Stopped(Exception):
    """A signal has asked the run to end."""


class Pair:
    """Both sides, and a thread for each."""

    def __init__(self, reference: Side, subject: Side, threads: concurrent.futures.Executor, is_stopped: Callable[[], bool]) -> None:
        self.reference, self.subject, self._threads, self._is_stopped = reference, subject, threads, is_stopped

    def set_up(self, fixture: Fixture) -> None:
        self._on_both(fixture.set_up)
        if self.subject.observed:
            self._on_both(costs.calibrate)

    def measure(self, row: Row, rounds: int) -> list[Figure]:
        def take_turn(side: Side, number: int) -> None:
            side.round = number
            with side.turn():
                row.measure(side)

        self.reference.samples, self.subject.samples = {}, {}
        for number in range(rounds):
            self._on_both(functools.partial(take_turn, number=number), is_subject_first=number % 2 == 1)
        figures = [Figure(row.name, quantity, self.reference.samples[quantity], self.subject.samples[quantity]) for quantity in row.quantities]
        for figure in figures:
            if min(figure.reference, figure.subject) <= 0:
                raise RowError(f"no cost was measured: {figure}")
        return figures

    def _on_both(self, step: Step, *, is_subject_first: bool = False) -> None:
        sides = [self.subject, self.reference] if is_subject_first else [self.reference, self.subject]
        futures = {side: self._threads.submit(step, side) for side in sides}
        while concurrent.futures.wait(futures.values(), timeout=0.2).not_done and not self._is_stopped():
            pass
        if self._is_stopped():
            raise Stopped
        # The subject is first, so that a feature that the reference lacks does not hide a failure.
        if error := futures[self.subject].exception():
            raise RowError(f"the subject: {type(error).__name__}: {error}")
        if error := futures[self.reference].exception():
            if isinstance(error, Unsupported) and self.reference.is_quorate:
                raise RowError(str(error), is_unsupported=True)
            raise RowError(f"the reference: {type(error).__name__}: {error}")


class Run:
    def __init__(self, subject: Programs, reference: Programs, work: pathlib.Path, results: Results, path: pathlib.Path) -> None:
        self.subject, self.reference, self.work, self.results, self.path = subject, reference, work, results, path
        self._began = time.monotonic() - results.seconds
        self._is_stopped = False

    def stop(self, *_signal: object) -> None:
        """A handler of signals. It raises nothing, because a destructor would swallow the exception, and a cleanup be cut short."""
        self._is_stopped = True

    def measure(self, rows: Sequence[Row]) -> None:
        self.results.save(self.path)
        for fixture, group in itertools.groupby(rows, lambda row: row.fixture):
            left = list(group)
            while left:
                self._measure_until_error(fixture, left)

    def _measure_until_error(self, fixture: Fixture, left: list[Row]) -> None:
        """Removes the rows that it has finished from `left`. After an error, the state of the servers is unknown."""
        self._progress(f"@{fixture.name}")
        with self._pair() as pair:
            try:
                pair.set_up(fixture)
            except RowError as error:
                while left:
                    self._record_error(left.pop(0), error)
            while left:
                row = left.pop(0)
                try:
                    self._record(pair.measure(row, self._rounds(row)))
                except RowError as error:
                    self._record_error(row, error)
                    return

    def _rounds(self, row: Row) -> int:
        rounds = self.results.rounds or row.rounds
        return min(rounds, row.rounds) if row.is_limited else rounds

    @contextlib.contextmanager
    def _pair(self) -> Iterator[Pair]:
        folder, turn = pathlib.Path(tempfile.mkdtemp(prefix="width-", dir=self.work)), threading.Lock()
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(shutil.rmtree, folder)
            reference = Side(self.reference, self.subject.server, "127.0.0.11", folder / "reference", turn)
            subject = Side(self.subject, self.subject.server, "127.0.0.12", folder / "subject", turn)
            threads = concurrent.futures.ThreadPoolExecutor(2)
            # Stopping the sides ends their threads. The second stop is for a process that a thread was just starting.
            for step in reference.stop, subject.stop, threads.shutdown, reference.stop, subject.stop:
                cleanup.callback(step)
            yield Pair(reference, subject, threads, lambda: self._is_stopped)

    def _record(self, figures: list[Figure]) -> None:
        self.results.figures += figures
        self._save()
        for figure in figures:
            self._progress(report.line(figure))

    def _record_error(self, row: Row, error: RowError) -> None:
        outcomes = self.results.unsupported if error.is_unsupported else self.results.failed
        outcomes[row.name] = str(error)
        self._save()
        self._progress(f"{row.name}: {'the reference cannot run it' if error.is_unsupported else 'FAILED'}: {str(error).splitlines()[0]}")

    def _save(self) -> None:
        self.results.seconds = time.monotonic() - self._began
        self.results.save(self.path)

    def _progress(self, text: str) -> None:
        minutes, seconds = divmod(round(time.monotonic() - self._began), 60)
        total = len(self.results.rows)
        print(f"{minutes:2}:{seconds:02} {total - len(self.results.unfinished):3}/{total}  {text}", flush=True)
