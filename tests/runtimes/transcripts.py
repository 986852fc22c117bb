"""Compares the output that the manual shows in its `console` blocks with what the commands print.

Only the values in `VARYING` and the widths of columns may differ. The manual omits the lines in `PROGRESS`.
"""

import difflib
import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

PROGRESS = re.compile(r"waiting: |read \d+ of \d+ MiB$|processed \d+ of \d+ messages$|The leader cannot reach n\d yet")
VARYING = {
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d[.,]\d+": "TIME",
    r"\b[\d.]+ (s|BLOCKED)\b": r"SECONDS \1",
    # Incarnations and messages.
    r"\b[0-9a-fA-F]{32}\b": "ID",
    # Elections and background tasks append entries too.
    r"(\bentry|\bterm|--until) \d+": r"\1 N",
    r"\b\d+ (bytes|(?:later |committed )?entries)": r"N \1",
    # The term, the indexes, the end of the log and the lag in `raftStatus`.
    r"(LEADER|FOLLOWER) \d+ (n\d) 0 \d+ \d+ \d+ 0 \d+ \d+": r"\1 N \2 0 N N N 0 N N",
    # `backup` reads any follower, and `produce` starts at a random queue.
    r"bytes from [\d.]+:": "bytes from FOLLOWER:",
    r"Sent to broker-\w, queue \d": "Sent to QUEUE",
}


@dataclass(frozen=True)
class Transcript:
    command: str
    output: str

    def difference(self, printed: str) -> str:
        """Returns an empty text if the manual is current."""
        real = [line for line in printed.splitlines() if not PROGRESS.match(line)]
        lines = list(difflib.unified_diff(masked(self.output.splitlines()), masked(real), "shown", "printed", lineterm=""))
        return "\n".join([f"$ {self.command}", *real, *lines]) if lines else ""


def masked(lines: list[str]) -> list[str]:
    lines = [" ".join(line.split()) for line in lines]
    for pattern, replacement in VARYING.items():
        lines = [re.sub(pattern, replacement, line) for line in lines]
    return lines


def transcripts(text: str) -> list[Transcript]:
    blocks = [textwrap.dedent(block) for block in re.findall(r"```console\n(.*?) *```", text, re.DOTALL)]
    return [Transcript(*found) for block in blocks for found in re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", block, re.MULTILINE)]


class Review:
    """Collects the differences, so that one run reports them all."""

    def __init__(self, pages: Path) -> None:
        # docs/site/translations checks that a translation shows the same output.
        english = [page for page in pages.glob("*.md") if not page.name.endswith(".zh-CN.md")]
        self.pending = {(page.name, transcript) for page in english for transcript in transcripts(page.read_text())}
        self.differences: list[str] = []

    def compare(self, page: Path, transcript: Transcript, printed: str) -> None:
        self.pending.discard((page.name, transcript))
        if difference := transcript.difference(printed):
            self.differences.append(f"{page.name} shows outdated output:\n{difference}")

    def problems(self) -> list[str]:
        return self.differences + sorted(f"{page} shows the output of a command that no test runs: {shown.command}" for page, shown in self.pending)
