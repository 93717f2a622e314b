"""The runner, on tables of its own. $SERVER is our binary."""

import collections
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
import unittest

import turns
from main import CACHE, INTEROP, Run
from table import Step, load


class Turns(unittest.TestCase):
    def test_every_suite_gets_a_turn_on_a_machine_without_spare_time(self):
        table = load(INTEROP / "suites.toml")
        run, taken = Run(table, pathlib.Path()), collections.Counter()
        costs = {suite.name: run.cost(suite) for suite in table.turns}
        for commit in range(50_000):
            taken.update(suite.name for suite in turns.take(table.turns, str(commit), lambda suite: costs[suite.name], lambda: -1))
        self.assertEqual(set(taken), {suite.name for suite in table.turns})
        self.assertEqual(taken.total(), 50_000)

    def test_a_run_fills_its_time_and_does_not_exceed_it(self):
        suites = [Step(str(seconds), "true", seconds=seconds) for seconds in (90, 10, 60, 20, 30)]
        for commit in range(50):
            taken = []
            for suite in turns.take(suites, str(commit), lambda suite: suite.seconds, lambda: 100 - sum(taken)):
                taken.append(suite.seconds)
            shortest_other = min(suite.seconds for suite in suites if suite.seconds not in taken)
            self.assertTrue(100 - shortest_other < sum(taken) <= 100, taken)

    def test_the_cut_off_also_holds_for_later_turns(self):
        suites, taken = [Step(name, "true", seconds=30) for name in "abc"], []
        for suite in turns.take(suites, "commit", lambda suite: suite.seconds, lambda: 1000, lambda: 100 - sum(taken)):
            taken.append(suite.seconds)
        self.assertEqual(taken, [30])


class Command(unittest.TestCase):
    def run_table(self, table, *arguments):
        # Inside the checkout, because --within reads the commit.
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(dir=CACHE)))
        shutil.copytree(INTEROP / "runner", self.folder / "runner")
        (self.folder / "suites.toml").write_text(table)
        command = [sys.executable, self.folder / "runner/main.py", *arguments, os.environ["SERVER"]]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        return done.returncode, done.stdout

    def test_a_broken_prerequisite_runs_once_and_fails_each_of_its_suites(self):
        status, output = self.run_table("""
            prerequisites.broken = { run = 'echo once >>count; echo the cause; false; true' }
            prerequisites.indirect = { run = 'true', needs = ['broken'] }
            always.a = { run = 'true', needs = ['broken'] }
            always.b = { run = 'true', needs = ['indirect'] }
            always.c = { run = '"$SERVER" ctl --endpoints="$ENDPOINT" put k v' }
        """)
        self.assertEqual((status, output.splitlines()[-1]), (1, "1 passed, 2 failed, 0 skipped"))
        self.assertIn("the cause", output)
        self.assertEqual((self.folder / "count").read_text(), "once\n")

    def test_a_skipped_suite_fails_a_run_that_asks_for_it(self):
        table = """
            prerequisites.root = { run = 'false', skip = 'it needs root' }
            always.a = { run = 'true', needs = ['root'] }
        """
        output = "skipped a: it needs root\n0 passed, 0 failed, 1 skipped\n"
        self.assertEqual(self.run_table(table), (0, output))
        self.assertEqual(self.run_table(table, "--all"), (1, output))
        self.assertEqual(self.run_table(table, "--only=a"), (1, output))
        status, output = self.run_table(table, "--within=0")
        self.assertEqual((status, output.splitlines()[-1]), (1, "0 passed, 0 failed, 1 skipped"))

    def test_no_turn_begins_that_a_slow_machine_would_not_finish_before_the_cut_off(self):
        table = """
            prerequisites.build = { run = 'true', seconds = 100_000 }
            always.a = { run = 'true' }
            turns.short = { run = 'true', seconds = 100 }
            turns.long = { run = 'true', needs = ['build'] }
        """
        for cut_off, left in [(150_000, "long"), (150, "short long")]:
            status, output = self.run_table(table, "--within=0", f"--cut-off={cut_off}")
            self.assertEqual((status, output.splitlines()[-2]), (0, f"left for other commits: {left}"))

    def test_a_suite_that_exceeds_its_limit_leaves_no_process(self):
        status, output = self.run_table("""always.a = { run = '(trap "" TERM; while sleep 0.1; do touch alive; done) & wait', limit = 5 }""")
        self.assertEqual(status, 1)
        self.assertIn("did not finish within 5 s", output)
        (self.folder / "alive").unlink()
        time.sleep(0.5)
        self.assertFalse((self.folder / "alive").exists())

    def test_a_suite_fails_if_its_server_exits(self):
        status, output = self.run_table("""always.a = { run = 'kill -9 $(pgrep --oldest --parent $PPID); sleep 2' }""")
        self.assertEqual(status, 1)
        self.assertIn("it has ended with status -9", output)

    def test_mistakes_are_refused_before_any_suite_runs(self):
        for table, arguments, expected in [
            ("turns.b = { run = 'true', needs = ['missing'] }", [], "b needs missing"),
            ("turns.b = { run = 'true', need = [] }", [], "'need'"),
            ("turns.b = { run = 'true', limit = '5' }", [], "limit is no int"),
            ("turns.b = { run = '' }", [], "needs a script"),
            ("prerequisites.p = { run = 'true', needs = ['p'] }", [], "cycle"),
            ("turn.b = { run = 'true' }", [], "[turn]"),
            ("turns.a = { run = 'true' }", [], "two suites"),
            ("", ["--cut-off=5"], "needs --within"),
            ("", ["--only=a,b"], "no suite is named b"),
        ]:
            status, output = self.run_table(f"always.a = {{ run = 'true' }}\n{table}", *arguments)
            self.assertEqual(status, 2)
            self.assertIn(expected, output)
