"""Reads the examples from docs/develop/grpc.md. As a program, it saves their source files in a directory."""

import re
import sys
from dataclasses import dataclass
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs/develop/grpc.md"
FILES = {"Python": "hello.py", "Node.js": "hello.mjs"}


@dataclass
class Example:
    file: str
    source: str
    install: str
    command: str
    output: str


def blocks(heading: str) -> list[str]:
    """Returns the fenced code blocks between a heading and the next one."""
    section = re.search(rf"^#+ {re.escape(heading)}\n(.*?)^##", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    if not section:
        raise LookupError(f'{PAGE} has no section "{heading}"')
    return re.findall(r"^```\w+\n(.*?)^```", section[1], re.MULTILINE | re.DOTALL)


def example(sdk: str) -> Example:
    source, session = blocks(sdk)
    install, command, output = session.split("\n", 2)
    return Example(FILES[sdk], source, install.removeprefix("$ "), command.removeprefix("$ "), output)


if __name__ == "__main__":
    for printed in map(example, FILES):
        Path(sys.argv[1], printed.file).write_text(printed.source)
