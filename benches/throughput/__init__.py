"""The modules of benches/headline. They use the servers, the remoting client and the table helpers of benches/failover."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "failover"))
