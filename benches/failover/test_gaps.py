"""Tests of the evaluation. Run them with: python3 -m unittest discover -s benches/failover"""

import sys
import tempfile
import unittest
from collections.abc import Sequence
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))

import tables
from clients import History
from gaps import ROUTE_POLL_S, Row, idle_gap, integrity, longest_gap, schedule, violation
from sites import SITES, waves


def anomalies(role: str, successes: Sequence[int], log: Sequence[int]) -> Row:
    history = History("java", role)
    for time, sequence in enumerate(successes):
        history.record(time, "ok", sequence)
    return {key: count for key, count in integrity(history, log).items() if count and key != "messages"}


class Evaluation(unittest.TestCase):
    def test_a_gap_belongs_to_the_trial_in_which_it_ends(self) -> None:
        times = [0, 1, 2, 9, 10, 30]
        self.assertEqual(longest_gap(times, 2.5, 10.5), 7)
        self.assertEqual(longest_gap(times, 10.5, 31), 20)

    def test_the_gap_of_an_idle_consumer_excludes_the_time_without_messages(self) -> None:
        producer = History("driver", "waker", ok=[(1, 0), (11, 1), (50, 2), (71, 3), (80, 4)])
        consumer = History("go", "idle", ok=[(1, 0), (12, 1), (50, 2), (71, 3), (110, 4)])
        self.assertEqual(idle_gap(consumer, producer, 10, 70), 2)
        self.assertEqual(idle_gap(consumer, producer, 70, 120), 30)

    def test_a_loss_or_a_stuck_client_fails_the_run(self) -> None:
        role: Row = {"client": "go", "role": "push"}
        self.assertEqual(violation(role | anomalies("push", [0], [0, 1, 2])), "go-push lost 2 messages")
        self.assertIsNotNone(violation(role | {"recovered": False}))
        self.assertIsNone(violation(role | {"recovered": True, "lost": 0}))

    def test_the_table_of_power_losses_has_the_worst_gaps_of_verified_sites(self) -> None:
        site: Row = {"part": "lan", "client": "go", "command": "c", "commit": "abc", "cores": 2}
        rows = [site | {"kind": "gap", "fault": "power", "role": role, "trial": trial, "gap_s": gap, "recovered": True}
                for role, gaps in {"ordered": (4, 1), "push": (5, 6), "idle": (7, 33)}.items() for trial, gap in enumerate(gaps)]
        self.assertNotIn("LAN", tables.power(rows))
        self.assertIn("| LAN | Direct | Leader | 4.0 / 33 | 2 | 1 |", tables.power([*rows, site | {"kind": "integrity", "lost": 1}]))
        self.assertEqual(tables.summary(rows), "")

    def test_producers_are_compared_with_the_log(self) -> None:
        self.assertEqual(anomalies("ordered", [0, 2], [0, 2, 1]), {})
        self.assertEqual(anomalies("ordered", [0, 1, 2], [0, 2]), {"lost": 1})
        self.assertEqual(anomalies("ordered", [0, 1], [0, 1, 0]), {"stored_twice": 1})
        self.assertEqual(anomalies("ordered", [0, 1], [1, 0]), {"reordered": 1})
        self.assertEqual(anomalies("transactional", [0, 1], [1, 0]), {})

    def test_consumers_are_compared_with_the_log(self) -> None:
        self.assertEqual(anomalies("push", [2, 1], [0, 1, 2]), {})
        self.assertEqual(anomalies("push", [0, 2], [0, 1, 2, 3]), {"lost": 2})
        self.assertEqual(anomalies("push", [], [0]), {"lost": 1})
        self.assertEqual(anomalies("orderly", [0, 1, 0, 1, 2], [0, 1, 2]), {"redelivered": 2})
        self.assertEqual(anomalies("orderly", [0, 2, 1], [0, 1, 2]), {"reordered": 1})

    def test_faults_cover_the_route_poll_evenly(self) -> None:
        self.assertEqual([point * 3 // ROUTE_POLL_S for _, point in schedule(["kill", "stop"], 3)], [0, 1, 2, 0, 1, 2])

    def test_a_role_that_did_not_recover_is_shown_as_a_lower_bound(self) -> None:
        rows: list[Row] = [{"gap_s": gap, "recovered": gap < 120} for gap in (1, 2, 120)]
        self.assertEqual(tables.gap_cell(rows), "2.00 (over 120)")

    def test_the_summary_has_the_range_of_the_medians(self) -> None:
        gaps = {("java", "ordered"): (1, 1, 9), ("go", "ordered"): (2, 2, 2), ("java", "push"): (3, 4, 5), ("go", "push"): (6, 7, 120)}
        rows: list[Row] = [{"kind": "gap", "part": "direct", "fault": "kill", "client": client, "role": role, "trial": trial,
                            "gap_s": gap, "recovered": gap < 120, "command": "c", "commit": "abc", "cores": 2}
                           for (client, role), trials in gaps.items() for trial, gap in enumerate(trials)]
        self.assertIn("| 1.00 to 2.00 | 4.0 to 7.0 | over 120 | 3 |\n\nMeasured at commit abc", tables.summary(rows))

    def test_only_measured_sections_of_a_page_are_replaced(self) -> None:
        rows: list[Row] = [{"part": "election", "run": run, "first_ack_ms": run * 100, "command": "c", "commit": "abc", "cores": 2}
                           for run in (1, 2)]
        with tempfile.TemporaryDirectory() as directory:
            page = Path(directory) / "page.md"
            page.write_text("".join(f"<!-- {name} -->\nold {name}\n<!-- end of {name} -->\n" for name in ("gaps", "election", "commands")))
            tables.write(page, tables.latest(rows))
            self.assertIn("| 1 | 200 | 200 |\n<!-- end of election -->", page.read_text())
            self.assertIn("old gaps", page.read_text())
            self.assertNotIn("old election", page.read_text())

    def test_no_setup_runs_beside_kubernetes(self) -> None:
        self.assertEqual(waves(list(SITES)), [["sidecar", "balancer"], ["lan", "floating", "balancer-gateway"], ["init"], ["init-cut"], ["node"], ["service"]])
        self.assertEqual(waves(["gateway", "direct"]), [["gateway", "direct"]])
