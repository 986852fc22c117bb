"""Finds the commands and files on the pages of the manual."""

import re
import textwrap

from harness.servers import ROOT

PAGES = ROOT / "docs"
PROGRAMS = "mqadmin|mqbroker|systemctl|apt-get|chown|cp|ssh|kubectl|helm|docker"


class Section:
    def __init__(self, page: str, heading: str) -> None:
        self.page = next(PAGES.glob(f"[os]*/{page}.md"), PAGES / f"develop/{page}.md")
        self.text = self.page.read_text().split(f"# {heading}\n")[1].split("\n## ")[0]
        self.fenced = [textwrap.dedent(block) for block in re.findall(r"```(?:sh|properties|yaml)\n(.*?) *```", self.text, re.DOTALL)]
        self.java = re.findall(r"```java\n(.*?)```", self.text, re.DOTALL)
        self.commands = re.findall(rf"`((?:{PROGRAMS}) [^`]+)`", self.text)
        self.steps = re.findall(r"^\d\. .*?`(.+?)`", self.text, re.MULTILINE)

    def command(self, word: str) -> str:
        """Returns the first command in the text, or else the first block, that contains `word`."""
        return next(command for command in self.commands + self.fenced if word in command)
