import unittest

from .callgrind import counts_of, exceeded, mean

PROFILE = """events: Ir sysCount sysTime
summary: 160000 21 3
fn=handler
cfn=_rjem_malloc
calls=30 0
cfn=_rjem_sdallocx
calls=30 0
cfn=clock_gettime@@GLIBC_2.17
calls=20 0
fn=writer
cfn=_rjem_realloc
calls=5 0
totals: 160000 900 3
"""


class Callgrind(unittest.TestCase):
    def test_clock_readings_are_not_system_calls(self) -> None:
        self.assertEqual(counts_of(PROFILE, 10), {"instructions": 16000, "allocations": 3.5, "system calls": 0.1, "clock readings": 2})

    def test_a_rise_of_three_percent_fails(self) -> None:
        baseline = {"instructions": 16000.0, "allocations": 8.0, "system calls": 0.2}
        self.assertEqual(exceeded({"instructions": 16400, "allocations": 8.2, "system calls": 0.3}, baseline), [])
        self.assertEqual(len(exceeded({"instructions": 16500, "allocations": 9, "system calls": 1}, baseline)), 3)

    def test_each_count_is_the_mean_of_the_runs(self) -> None:
        runs = [{"instructions": 17000.0, "allocations": 8.0}, {"instructions": 16000.0, "allocations": 8.2}]
        self.assertEqual(mean(runs), {"instructions": 16500, "allocations": 8.1})
