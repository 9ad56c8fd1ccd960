"""The Makefile's help and its clean-up."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import parse

ROOT = Path(__file__).parents[1]
INTERNAL_TARGETS = {"help", "berkeleydb", "tools"}


def make(target, directory=ROOT, *arguments):
    command = ["make", "--no-print-directory", target, *arguments]
    return subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, text=True, check=True).stdout


class MakefileTests(SynchronousTestCase):
    def test_help_lists_every_target_once_and_the_everyday_ones_first(self):
        listed = re.findall(r"^  make (\S+)", make("help"), re.MULTILINE)
        declared = " ".join(re.findall(r"^\.PHONY: (.*)", (ROOT / "Makefile").read_text(), re.MULTILINE))
        self.assertEqual(["run", "test", "check", "format", "docs", "clean"], listed[:6])
        self.assertCountEqual(set(declared.split()) - INTERNAL_TARGETS, listed)

    def test_run_logs_in_the_readable_format_unless_its_arguments_choose_another(self):
        for arguments, log_format in ("", "console"), ("--log-format=json", "json"):
            recipe = make("run", ROOT, "--dry-run", f"ARGS={arguments}").replace("\\\n", "")
            _, *flags = shlex.split(recipe.splitlines()[-1])
            self.assertEqual(log_format, parse(flags, {}, open).log_format)

    def test_run_passes_no_log_format_that_would_conflict_with_the_environment(self):
        self.assertNotIn("--log-format", make("run", ROOT, "--dry-run", "ETCD_LOG_FORMAT=json"))

    def test_clean_removes_products_and_keeps_data_directories(self):
        checkout = Path(self.mktemp())
        removed = ["build/docs", "dist", "_trial_temp-1", ".mypy_cache", "twistedetcd/raft/__pycache__"]
        kept = ["default.etcd/member", "m1.etcd", "data/member", "examples/app.etcd", ".venv/bin"]
        sources = ["benchmarks", "docs", "scripts", "tests", "twisted"]
        for name in removed + kept + sources:
            (checkout / name).mkdir(parents=True)
        shutil.copy(ROOT / "Makefile", checkout)
        make("clean", checkout)
        self.assertEqual(kept, [name for name in removed + kept if (checkout / name).exists()])
