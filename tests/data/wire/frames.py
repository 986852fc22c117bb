"""Reads and writes the `.frames` files, whose format README.md describes."""

import string
from pathlib import Path
from urllib.parse import quote_from_bytes, unquote_to_bytes

UNESCAPED = string.punctuation.replace("%", "")


def load(path: Path) -> dict[str, bytes]:
    return {name: unquote_to_bytes(frame) for name, frame in map(str.split, path.read_text().splitlines())}


def save(path: Path, frames: dict[str, bytes]) -> None:
    path.write_text("".join(f"{name} {quote_from_bytes(frame, UNESCAPED)}\n" for name, frame in sorted(frames.items())))
