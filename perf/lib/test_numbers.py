"""Tests of the arithmetic: `python3 -m unittest discover -s perf`. They need neither a server nor a network."""

import unittest

from lib.numbers import Ratio, median, median_round, verdict, widened


class Ratios(unittest.TestCase):
    def test_a_ratio_is_taken_within_each_round(self):
        # In the second round the machine was ten times as slow for both.
        ratio = Ratio.of([10, 100, 12], [20, 200, 20])
        self.assertEqual((ratio.median, ratio.smallest, ratio.largest), (0.5, 0.5, 0.6))

    def test_a_round_without_one_of_the_values_does_not_count(self):
        self.assertEqual(Ratio.of([1, None, 3], [2, 2, 2]), Ratio(1.0, 0.5, 1.5))
        self.assertEqual(Ratio.of([1, 9], [2, 0]), Ratio(0.5, 0.5, 0.5))

    def test_without_common_rounds_there_is_no_ratio(self):
        self.assertIsNone(Ratio.of([], []))
        self.assertIsNone(Ratio.of([None], [1]))
        self.assertIsNone(Ratio.of([1], [0]))

    def test_a_ratio_is_printed_with_its_spread(self):
        self.assertEqual(str(Ratio(0.5, 0.25, 1)), "0.50 (0.25 to 1.00, level)")
        self.assertEqual(str(Ratio(0.5, 0.25, 0.99)), "0.50 (0.25 to 0.99)")


class Medians(unittest.TestCase):
    def test_the_median_ignores_missing_values(self):
        self.assertEqual(median([3, None, 1]), 2)
        self.assertIsNone(median([None]))

    def test_the_median_round_has_a_value(self):
        self.assertEqual(median_round([30, 10, None, 20]), 3)
        self.assertEqual(median_round([5, 4]), 1)
        self.assertIsNone(median_round([None]))


class Widening(unittest.TestCase):
    def test_a_limit_is_at_least_the_difference_between_equal_sides(self):
        self.assertEqual(widened(1.03, Ratio(1.02, 0.5, 2)), 1.03)
        self.assertEqual(widened(1.03, Ratio(1.25, 0.5, 2)), 1.25)
        self.assertEqual(widened(1.03, Ratio(0.8, 0.5, 2)), 1.25)

    def test_without_a_ratio_a_limit_stays(self):
        self.assertEqual(widened(1.03, None), 1.03)


class Verdicts(unittest.TestCase):
    def test_a_value_equal_to_its_limit_is_held(self):
        self.assertEqual(verdict(1.05, 1.05), "held")
        self.assertEqual(verdict(1.06, 1.05), "not held")

    def test_a_missing_value_is_not_measured(self):
        self.assertEqual(verdict(None, 1.0), "not measured")


if __name__ == "__main__":
    unittest.main()
