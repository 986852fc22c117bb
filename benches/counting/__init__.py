"""The modules of benches/counts. They use tests/harness, and the captured frames of tests/data/wire."""

import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parents[2] / "tests"
sys.path += [str(TESTS), str(TESTS / "data/wire")]
