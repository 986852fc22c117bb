"""Watches the faults of `quorate up --chaos` in the console, and opens its timeline."""

import subprocess
from pathlib import Path

from cluster import QUORATE, TIMEOUT_S
from playwright.sync_api import expect
from test_console import SCREENSHOTS, ConsoleTest

REPORT = Path.cwd() / SCREENSHOTS / "report"


class Chaos(ConsoleTest):
    up_arguments = ("--chaos=kill,busy", "--interval", "3", "--report", str(REPORT))

    def test_faults_appear_in_the_console_and_on_the_timeline(self) -> None:
        self.open("")
        gateway = self.cluster.up.prints(r"^  gateway +(\d\S+)")
        subprocess.run([QUORATE, "produce", "T", "-n", gateway], input=b"x\n" * 100, capture_output=True, timeout=TIMEOUT_S, check=True)
        self.sees("kill · n")
        self.sees("waiting for a request")
        self.screenshot("injected-faults")
        self.cluster.up.stop()
        self.page.goto("about:blank")
        self.page.set_content((REPORT / "timeline.html").read_text())
        expect(self.page.locator("svg")).to_contain_text("kill")
        self.sees("100 sent")
