"""Tests of the verdicts of perf/kafka."""

import unittest

from .kafka_report import check_costs, facade_rows, goals, storage_goals


def verdicts(row, servers):
    """The verdicts on Queen with SQLite, by goal."""
    return [cells[3].rpartition(": ")[2] for cells in goals({row: servers})]


class Goals(unittest.TestCase):
    def test_a_rate_has_to_equal_kafka_and_to_double_kafka_with_fsync(self):
        rates = {"queen-sqlite": 100, "kafka": 100, "kafka-fsync": 51}
        servers = {name: [{"records_per_s": rate}] for name, rate in rates.items()}
        self.assertEqual(verdicts("produce-1k", servers)[:2], ["reached", "**not reached**"])

    def test_a_goal_of_the_storage_is_a_ratio_to_its_own_side_or_a_figure(self):
        rates = {"queen-sqlite": 90, "kafka": 100, "kafka-fsync": 30}
        servers = {name: [{"records_per_s": rate}] for name, rate in rates.items()}
        servers["split-sqlite"] = [{"store_us_per_kb": 0.3}]
        self.assertEqual(
            [(cells[3], cells[4].rpartition(": ")[2]) for cells in storage_goals({"produce-1k": servers})],
            [
                ("at least 0.9 × kafka", "reached"),
                ("at most 0.7 × kafka", "not measured"),
                ("at most 0.3", "reached"),
            ],
        )

    def test_both_tails_from_end_to_end_have_to_be_half_of_kafkas_with_fsync(self):
        servers = {"queen-sqlite": [{"p99_ms": 5, "p999_ms": 11}], "kafka-fsync": [{"p99_ms": 10, "p999_ms": 20}]}
        measured = [cells[4].rpartition(": ")[2] for cells in storage_goals({"end-to-end": servers})]
        self.assertEqual(measured, ["reached", "**not reached**"])

    def test_transactions_have_to_keep_nine_tenths_of_the_baselines_rate(self):
        for rate, expected in (91, "reached"), (89, "**not reached**"):
            servers = {"queen-sqlite": [{"transactions_per_s": rate}], "baseline-sqlite": [{"transactions_per_s": 100}]}
            [cells] = storage_goals({"transactions-1": servers})
            self.assertEqual(cells[4].rpartition(": ")[2], expected)

    def test_transactions_are_only_compared_with_kafka_with_fsync(self):
        figures = {"queen-sqlite": (200, 9), "kafka": (900, 1), "kafka-fsync": (100, 9)}
        servers = {name: [{"transactions_per_s": rate, "commit_p99_ms": p99}] for name, (rate, p99) in figures.items()}
        self.assertEqual(verdicts("transactions-16", servers), ["reached", "**not reached**"])

    def test_a_failed_round_reaches_nothing(self):
        servers = {"queen-sqlite": [{"p99_ms": 1}], "kafka": [{"p99_ms": 2}], "kafka-fsync": [{}]}
        self.assertEqual(verdicts("latency", servers), ["reached", "not measured"])

    def test_an_idle_consumer_is_charged_with_what_it_adds(self):
        figures = {"alone_percent": 0.1, "watching_percent": 0.2, "java_percent": 0.25, "kcat_percent": 0.35}
        figures["crowd_percent"] = 2.05
        self.assertEqual(verdicts("idle", {"queen-sqlite": [figures]}), ["reached", *["**not reached**"] * 3, "reached"])

    def test_a_facade_has_to_reach_half_of_the_listener_and_to_idle_below_one_percent(self):
        rates = {"queen-sqlite": 100, "facade-sqlite": 50, "queen-postgres": 100, "facade-postgres": 49}
        rows = {
            "produce-1k": {name: [{"records_per_s": rate}] for name, rate in rates.items()},
            "idle-facade": {"facade-sqlite": [{"java_percent": 0.9, "kcat_percent": 1.0}]},
        }
        self.assertEqual(
            [[cell.rpartition(": ")[2] for cell in cells[3:]] for cells in facade_rows(rows)],
            [["reached", "**not reached**"], ["reached", "not measured"], ["**not reached**", "not measured"]],
        )

    def test_cpu_has_to_stay_below_kafka_with_fsync_where_the_baseline_is_below(self):
        def goal(ours_us, baseline_us):
            times_us = {"queen-sqlite": ours_us, "baseline-sqlite": baseline_us, "kafka-fsync": 10}
            servers = {name: [{"cpu_us": time_us}] for name, time_us in times_us.items() if time_us}
            [cells] = check_costs({"java-1k-16k-8p-lz4": servers, "java-1k-256k-8p-lz4": servers})
            return cells[-1].rpartition(": ")[2]

        self.assertEqual([goal(9, 8), goal(11, 9), goal(11, None)], ["reached", *["**not reached**"] * 2])
        self.assertEqual(goal(12, 11), "the baseline is not below either")
