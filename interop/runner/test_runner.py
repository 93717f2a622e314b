"""The runner, on tables of its own. $SERVER is our binary."""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
import unittest

from main import CACHE, INTEROP
from table import load

# What is left of 70 minutes after the builds and tests of .ci/run.
SUITE_SECONDS_MAX = 35 * 60
# The times are estimates, so a group that can be split keeps this much free.
MARGIN_SECONDS = 2 * 60


class Groups(unittest.TestCase):
    def test_each_group_fits_into_a_run_and_comes_up_in_twenty_four(self):
        table = load(INTEROP / "suites.toml")
        self.assertLessEqual(len(table.groups), 24)
        for name, suites in table.groups.items():
            margin = MARGIN_SECONDS if len(suites) > 1 else 0
            self.assertLessEqual(table.seconds(table.always + suites) + margin, SUITE_SECONDS_MAX, name)


class Command(unittest.TestCase):
    def run_table(self, table, *arguments):
        # Inside the checkout, because the runner reads the commit.
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(dir=CACHE)))
        shutil.copytree(INTEROP / "runner", self.folder / "runner")
        (self.folder / "reference").mkdir()
        shutil.copy(INTEROP / "reference/latest-release", self.folder / "reference")
        (self.folder / "suites.toml").write_text(table)
        return self.run_again(*arguments)

    def run_again(self, *arguments, server=None):
        command = [sys.executable, self.folder / "runner/main.py", *arguments, server or os.environ["SERVER"]]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        return done.returncode, done.stdout

    def test_the_logs_of_a_failed_suite_are_kept_without_its_data(self):
        self.run_table("""always.a = { run = 'mkdir "$WORK/m"; cd "$WORK/m"; echo cause | tee m.log db; mkfifo pipe.log; false' }""")
        kept = self.folder / ".cache/logs/a.failed/m"
        self.assertEqual({path.name: path.read_text() for path in kept.iterdir()}, {"m.log": "cause\n"})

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
        output = output.replace("0 passed", "NOT RUN: a: it needs root\n0 passed")
        self.assertEqual(self.run_table(table, "--all", "--without=root"), (0, output))
        remedy = "This fails the run. Use another machine, or accept the gap with --without=root"
        output = output.replace("0 passed", f"{remedy}\n0 passed")
        self.assertEqual(self.run_table(table, "--all"), (1, output))
        self.assertEqual(self.run_table(table, "--only=a"), (1, output))
        status, output = self.run_table(table + "groups.g.b = { run = 'true' }", "--ci")
        self.assertEqual((status, output.splitlines()[-1]), (1, "1 passed, 0 failed, 1 skipped"))

    def test_whole_groups_take_turns_and_the_rest_is_named(self):
        table = """
            always.a = { run = 'printf $SIZE >>ran', size = 'a' }
            groups.one.b = { like = 'a', size = 'b' }
            groups.one.c = { like = 'a', size = 'c' }
            groups.two.d = { like = 'a', size = 'd' }
            release.e = { like = 'a', size = 'e' }
        """
        for turn, ran, left_out in [(6, "abc", "two: d"), (7, "ad", "one: b c")]:
            status, output = self.run_table(table, "--ci", f"--turn={turn}")
            self.assertEqual((status, (self.folder / "ran").read_text()), (0, ran))
            self.assertIn(f"left out of {left_out}\nleft out of release: e\n", output)

    def test_a_run_that_is_cut_off_fails_as_incomplete(self):
        status, output = self.run_table("always.a = { run = 'sleep 600' }\nalways.b = { run = 'true' }", "--cut-off=2")
        self.assertEqual(status, 1)
        self.assertIn("INCOMPLETE; --resume continues with: a b\n0 passed, 0 failed", output)

    def test_resume_repeats_only_what_has_not_passed_with_this_server(self):
        table = """
            always.a = { run = 'printf a >>ran' }
            release.b = { run = 'printf b >>ran; test -e fixed' }
        """
        self.assertEqual(self.run_table(table, "--all")[0], 1)
        (self.folder / "fixed").touch()
        status, output = self.run_again("--all", "--resume")
        self.assertEqual((status, output.splitlines()[-1]), (0, "2 passed, 0 failed, 0 skipped"))
        self.assertEqual((self.folder / "ran").read_text(), "abb")
        other = shutil.copy(os.environ["SERVER"], self.folder)
        with open(other, "ab") as binary:
            binary.write(b"another build")
        self.assertEqual(self.run_again("--all", "--resume", server=other)[0], 0)
        self.assertEqual((self.folder / "ran").read_text(), "abbab")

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
            ("groups.g.b = { run = 'true', needs = ['missing'] }", [], "b needs missing"),
            ("groups.g.b = { run = 'true', need = [] }", [], "'need'"),
            ("groups.g.b = { run = 'true', limit = '5' }", [], "limit is no int"),
            ("groups.g.b = { run = '' }", [], "needs a script"),
            ("prerequisites.p = { run = 'true', needs = ['p'] }", [], "cycle"),
            ("turn.b = { run = 'true' }", [], "[turn]"),
            ("groups.g.a = { run = 'true' }", [], "two suites"),
            ("release.b = { like = 'c' }", [], "no earlier suite"),
            ("groups.b = { run = 'true' }", [], "run in [groups.b] is no table"),
            ("groups.release.b = { run = 'true' }", [], "no other table"),
            ("", ["--turn=5"], "needs --ci"),
            ("", ["--without=b"], "--without takes one of"),
            ("", ["--group=b"], "no group is named b"),
            ("", ["--only=a,b"], "no suite is named b"),
        ]:
            status, output = self.run_table(f"always.a = {{ run = 'true' }}\n{table}", *arguments)
            self.assertEqual(status, 2)
            self.assertIn(expected, output)
