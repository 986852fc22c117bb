"""Tests docs/site/translations on a page of its own."""

import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import override

COMMAND = Path(__file__).resolve().parents[2] / "docs/site/translations"


class Translations(unittest.TestCase):
    @override
    def setUp(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.english, self.chinese = directory / "page.md", directory / "page.zh-CN.md"
        self.english.write_text("# Start\n\n```sh\nquorate up    # a cluster\n```\n")
        self.chinese.write_text("# 启动\n\n```sh\nquorate up    # 一个集群\n```\n")

    def expect(self, error: str, *options: str) -> None:
        result = subprocess.run([COMMAND, *options, self.chinese], capture_output=True, text=True, check=False)
        self.assertEqual(result.returncode, 1 if error else 0, result.stderr)
        self.assertIn(error, result.stderr)

    def test_a_change_of_the_english_page_fails_until_it_is_recorded(self) -> None:
        self.expect("page.md has changed")
        self.expect("", "--record")
        self.expect("")
        self.english.write_text(self.english.read_text() + "\nA new limit.\n")
        self.expect("page.md has changed")
        self.expect("", "--record")
        self.expect("")
        self.assertEqual(self.chinese.read_text().count("<!--"), 1)

    def test_a_translation_with_another_command_is_not_recorded(self) -> None:
        self.english.write_text(self.english.read_text().replace("up", "up --secure"))
        self.expect("code blocks differ", "--record")
        self.assertNotIn("<!--", self.chinese.read_text())

    def test_a_translation_needs_its_english_page(self) -> None:
        self.english.unlink()
        self.expect("page.md does not exist")
