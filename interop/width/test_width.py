"""Tests of the harness. $SERVER is Quorate's binary. They assert nothing about speed."""

import dataclasses
import os
import pathlib
import signal
import subprocess
import tempfile
import unittest

import report
from results import Figure, Results
from rows import ROWS

FOLDER = pathlib.Path(__file__).resolve().parent
SERVER = os.environ["SERVER"]


class Command(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.file, self.work = self.folder / "results.json", self.folder / "work"
        self.work.mkdir()

    def start(self, *arguments):
        variables = os.environ | {"TMPDIR": str(self.work)}
        return subprocess.Popen([FOLDER / "run", *arguments], env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def finish(self, process, status):
        output, _ = process.communicate()
        self.assertEqual(process.returncode, status, output)
        self.assertEqual(list(self.work.iterdir()), [])
        servers = subprocess.run(["pgrep", "--full", "--", f"--data-dir={self.work}"], capture_output=True, check=False)
        self.assertEqual(servers.stdout, b"")
        return output

    def measure(self, *arguments, status=0):
        return self.finish(self.start("--rounds=1", "--save", self.file, SERVER, *arguments), status)

    def wrapper(self, script):
        """Returns a build of Quorate that runs the script first."""
        path = self.folder / "quorate"
        path.write_text(f'#!/bin/sh\n{script}\nexec "{SERVER}" "$@"\n')
        path.chmod(0o755)
        return path

    def test_measures_beside_etcd_and_repeats_the_report_from_the_file(self):
        output = self.measure("*-1k-never", status=2)
        self.assertIn("no row matches *-1k-never", output)

        output = self.measure("count-1k", "list-1k", "json-list-1k", "watch-progress-1", "ctl-get")
        figures = {figure.name: figure for figure in Results.load(self.file).figures}
        self.assertEqual(list(figures), ["list-1k", "count-1k", "json-list-1k", "watch-progress-1", "ctl-get", "ctl-get, memory"])
        for side in "reference", "subject":
            self.assertGreater(getattr(figures["list-1k"], side), getattr(figures["count-1k"], side))
            self.assertTrue(2**20 < getattr(figures["ctl-get, memory"], side) < 2**28)
        summary = self.finish(self.start("--report", self.file), 0)
        self.assertEndsWith(output, summary)
        ratios = [float(line.split()[-1]) for line in summary.splitlines()[1:7]]
        self.assertEqual(ratios, sorted(ratios, reverse=True))

    def test_a_failed_row_is_reported_and_can_be_resumed(self):
        fault = self.folder / "fault"
        fault.touch()
        reference = self.wrapper(f'if [ "$1" = ctl ] && [ -e "{fault}" ]; then echo "planted fault" >&2; exit 1; fi')
        output = self.measure("--reference", reference, "ctl-put", "start-no-fsync", status=1)
        self.assertRegex(output, r"FAILED: ctl-put: the reference: .*\s+planted fault")
        fault.unlink()
        self.finish(self.start("--resume", self.file, "--reference", reference, SERVER), 0)
        self.assertEqual([figure.name for figure in Results.load(self.file).figures], ["start-no-fsync", "ctl-put"])

    def test_a_command_that_the_reference_lacks_is_no_failure(self):
        reference = self.wrapper('if [ "$1" = ctl ]; then set -- ctl absent; fi')
        self.assertIn("The reference cannot run limits-put: ", self.measure("--reference", reference, "limits-put"))

    def test_a_stopped_run_leaves_no_server_and_names_the_rest(self):
        process = self.start("--save", self.file, SERVER, "version", "json-get", "rare-put", "--rounds=1")
        while "version" not in (line := process.stdout.readline()):
            self.assertTrue(line)
        process.send_signal(signal.SIGTERM)
        self.assertRegex(self.finish(process, 1), "NOT RUN: .*rare-put")


class Page(unittest.TestCase):
    def setUp(self):
        self.rows = [row.name for row in ROWS]
        costs = {"put": 0.003, "get": 0.001}
        figures = [Figure(row, "CPU", [0.001], [costs.get(row, 0.0002)]) for row in self.rows]
        self.results = Results("a machine", "quorate 1.0.0", "etcd 3.7.5", [], None, self.rows, 900, figures)

    def test_rows_have_different_names(self):
        self.assertEqual(len(set(self.rows)), len(self.rows))

    def test_the_reasons_can_be_read(self):
        report.load_reasons(FOLDER / "reasons.toml")

    def test_only_the_section_is_replaced(self):
        text = report.section(self.results, self.rows, {"p?t": "It syncs."})
        self.assertStartsWith(text, f"Of {len(self.rows)} figures, 1 is above 1.0 and 2 above 0.5. The median ratio is 0.20.")
        self.assertEndsWith(text, "|---|--:|--:|--:|---|\n| `put` | 1.00 ms | 3.00 ms | 3.00 | It syncs. |")
        page = "<!-- other -->\na\n<!-- end -->\n<!-- width -->\n{}<!-- end -->\nb\n<!-- end -->\n"
        self.assertEqual(report.replace_section(page.format("old\n"), text), page.format(f"\n{text}\n\n"))

    def test_an_incomplete_account_is_refused(self):
        for results, error in [
            (self.results, r"no reason for: put \(3.00\)"),
            (dataclasses.replace(self.results, figures=self.results.figures[1:]), "1 have no figures: get"),
            (dataclasses.replace(self.results, reference="quorate 0.11.0"), "beside etcd"),
        ]:
            with self.assertRaisesRegex(ValueError, error):
                report.section(results, self.rows, {})
