"""Rules for all pages of the users' manual."""

import re
import subprocess
import unittest

import manual


def suites() -> list[str]:
    """Returns the names under which some test asks for blocks."""
    git = ["git", "-c", "safe.directory=*", "grep", "--untracked", "-hoE", r'(blocks\(|manual\.py", )"[a-z-]+"', "interop", "crates"]
    found = subprocess.run(git, cwd=manual.ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    return sorted({line.split('"')[-2] for line in found.splitlines()})


class Pages(unittest.TestCase):
    def test_each_block_of_commands_names_its_suite_or_why_none_runs_it(self):
        known, unmarked = suites(), []
        for page in manual.pages():
            text = page.read_text()
            for block in manual.BLOCK.finditer(text):
                if block["language"] in ("sh", "bash", "shell") and block["suite"] not in [*known, "not run"]:
                    unmarked.append(f"{page.relative_to(manual.ROOT)}:{text.count(chr(10), 0, block.start()) + 1}")
        self.assertFalse(unmarked, f"put <!-- SUITE: NAME --> or <!-- not run: REASON --> before these; the suites are {known}")

    def test_pages_name_only_metrics_that_exist(self):
        known = re.findall(r"^\| `(\w+)`", (manual.ROOT / "docs/reference/metrics.md").read_text(), re.MULTILINE)
        named = re.findall(r"\b(?:quorate|etcd_(?:server|disk|mvcc|network|debugging))(?:_[a-z]+)+\b(?!::)", manual.text())
        unknown = {re.sub("_(bucket|sum|count)$", "", name) for name in named if name not in known} - set(known)
        self.assertFalse(unknown)
