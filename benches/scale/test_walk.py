import unittest

from . import codes, samples
from .walk import Cost, is_unexplained


class Walk(unittest.TestCase):
    def test_every_request_has_a_sample(self) -> None:
        self.assertGreater(len(codes.OF_BROKER), 100)
        self.assertCountEqual(samples.BROKER, codes.OF_BROKER)
        self.assertCountEqual(samples.NAME_SERVER, codes.OF_NAME_SERVER)
        self.assertEqual(codes.NUMBERS["SendMessageV2"], 310)

    def test_a_cost_may_grow_with_its_result_or_for_a_stated_reason(self) -> None:
        for large, expected in [(Cost(2, 100), False), (Cost(10, 100), True), (Cost(12, 1000), False), (Cost(100, 1000), True),
                                (Cost(12, 100, may_grow=True), False), (Cost(100, 100, may_grow=True), True)]:
            self.assertEqual(is_unexplained(Cost(1, 100), large, 10), expected, large)
