"""The modules of benches/growth. They use tests/harness, and the process helpers of benches/throughput."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
