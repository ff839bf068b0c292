"""Tests of the rounds and the report: limits, verdicts and findings. They need neither a server nor a network."""

import contextlib
import io
import json
import pathlib
import tempfile
import unittest
from unittest import mock

from lib import report
from lib.contests import PINNED, Contest, Limit, Side, overload
from lib.turns import Timing, Tools, Turns, measurement, with_store_us

LATENCIES = ("p50", "p99", "p999", "max")
CONTEST = Contest(
    "asking",
    "asking, 2 pairs",
    ("request-reply", "--pairs", "2"),
    (Side("queen", "queen"), Side("redis", "redis")),
    (Limit("p50", 1.0, "redis"), Limit("cpu_us", 0.5, "redis"), Limit("p999", 5000)),
)


def run(p50, cpu_us, **faults):
    """A measurement, as loadgen reports it."""
    latency_us = {metric: factor * p50 for factor, metric in enumerate(LATENCIES, 1)}
    server = {"cpu_us_per_message": cpu_us, "rss_bytes": 1 << 20, "peak_rss_bytes": 2 << 20}
    reported = {"rate_per_s": 1e6 / p50, "latency_us": latency_us, "server": server, "errors": 0, **faults}
    reported["plan"] = {"rate_per_s": None}
    return measurement(reported, pathlib.Path("scratch/queen.json"))


ROUNDS = [
    {"queen": run(100, 20), "redis": run(200, 25)},
    {"queen": run(1000, 200, lost=3), "redis": run(1000, 250)},
    {"queen": run(100, 20), "redis": run(125, 25)},
]


class Measurement(unittest.TestCase):
    def test_the_cpu_of_a_durable_message_includes_postgres(self):
        used = {"cpu_us_per_message": 3.0, "rss_bytes": 0, "peak_rss_bytes": 0}
        of = {"scenario": "durable-push", "server": used, "postgres": used | {"cpu_us_per_message": 4.0}}
        self.assertEqual(with_store_us(of), 7.0)
        self.assertEqual(with_store_us(of | {"postgres": None}), 3.0)
        self.assertIsNone(with_store_us(of | {"scenario": "push"}))
        self.assertIsNone(with_store_us(of | {"server": used | {"cpu_us_per_message": None}}))


class Overload(unittest.TestCase):
    def measured(self, offered_per_s, in_time_per_s, **errors):
        plan = {"rate_per_s": offered_per_s, "pairs": 1, "work_s": 0.02, "deadline_s": 1}
        counts = {"due": 10 * offered_per_s, "duration_s": 10, "errors": sum(errors.values()), "errors_by_kind": errors}
        reported = {"rate_per_s": in_time_per_s, "latency_us": dict.fromkeys(LATENCIES, 0), "server": None, "plan": plan}
        return measurement(reported | counts, pathlib.Path("scratch/queen.json"))

    def test_the_limit_is_nine_tenths_of_the_load_or_of_the_capacity(self):
        for offered, in_time, held in (25, 23, True), (25, 22, False), (100, 46, True), (100, 44, False), (100, 0, False):
            (row,) = report.judged(overload(offered), PINNED, [{"queen": self.measured(offered, in_time)}])
            self.assertEqual(row["verdict"] == "held", held, report.limit_text(row))

    def test_a_missed_deadline_is_no_fault_but_another_error_is(self):
        self.assertEqual(self.measured(100, 46, timeout=9, too_late=500, queue_full=2)["faults"], {"errors": 2})

    def test_short_options_do_not_end_a_run_before_its_backlog_stands(self):
        contest = overload(60)
        command = Turns(None, Timing(1, 0.5, 20)).load_command(contest, PINNED, contest.sides[0])
        self.assertIn("--warmup 5s --duration 20s", " ".join(command))


class Rounds(unittest.TestCase):
    def test_each_round_starts_with_another_side(self):
        ran = []

        class Recorded(Turns):
            def run(self, contest, placement, side, pace, name):
                ran.append(side.name)
                return run(100, 20)

        with contextlib.redirect_stdout(io.StringIO()):
            rounds = Recorded(None, Timing(3, 1, 3)).all_rounds(CONTEST.with_baseline(), PINNED)
        queen, baseline, again = "queen", "baseline", "baseline again"
        self.assertEqual(ran, [queen, baseline, again, baseline, again, queen, again, queen, baseline])
        self.assertEqual([list(measured) for measured in rounds], [[queen, baseline, again]] * 3)

    def test_the_sides_of_the_baseline_run_the_older_build(self):
        turns = Turns(Tools("new", "floor", "loadgen", None, None, "older"), Timing(3, 1, 3))
        with mock.patch("lib.turns.start_broker") as start_broker:
            for side in CONTEST.with_baseline().sides:
                turns.server(side, PINNED, pathlib.Path("scratch"), None)
        self.assertEqual([call.args[0] for call in start_broker.call_args_list], ["new", "older", "older"])


class Judgement(unittest.TestCase):
    def setUp(self):
        self.rows = {row["metric"]: row for row in report.judged(CONTEST, PINNED, ROUNDS)}

    def test_a_limit_is_judged_by_the_median_of_the_rounds_ratios(self):
        self.assertEqual((self.rows["p50"]["value"], self.rows["p50"]["verdict"]), (0.8, "held"))
        self.assertEqual((self.rows["cpu_us"]["value"], self.rows["cpu_us"]["verdict"]), (0.8, "not held"))

    def test_an_absolute_limit_is_judged_by_the_median(self):
        self.assertEqual((self.rows["p999"]["value"], self.rows["p999"]["max"]), (300, 3000))

    def test_a_run_without_messages_is_not_a_measurement(self):
        empty = measurement(
            {
                "rate_per_s": 0.0,
                "latency_us": dict.fromkeys(LATENCIES, 0.0),
                "server": None,
                "lost": 1,
                "plan": {"rate_per_s": None},
            },
            pathlib.Path("queen.json"),
        )
        rounds = [{"queen": run(100, 20), "redis": empty}]
        self.assertEqual([row["verdict"] for row in report.judged(CONTEST, PINNED, rounds)][:1], ["not measured"])


class Report(unittest.TestCase):
    def setUp(self):
        self.scratch = tempfile.TemporaryDirectory()
        self.addCleanup(self.scratch.cleanup)
        turns = Turns(None, Timing(rounds=3, warmup_s=1, measured_s=3))
        output = pathlib.Path(self.scratch.name)
        results = {(CONTEST, PINNED): ROUNDS}
        self.text = report.write(output, "perf/compare", turns, results, {"redis": "Redis 7"}, "true")
        self.json = json.loads(next(output.glob("compare-*.json")).read_text())

    def test_it_lists_limits_with_their_verdicts(self):
        self.assertIn("| asking, 2 pairs | redis | pinned | median | 0.80 (0.50 to 1.00, level) | 1.00 | held |", self.text)
        self.assertIn("| 0.80 (0.80 to 0.80) | 0.50 | **not held** |", self.text)

    def test_it_lists_the_findings_of_the_checks(self):
        self.assertIn("queen: 3 lost (asking, 2 pairs, pinned, round 2)", self.text)

    def test_it_has_our_longest_latency(self):
        self.assertEqual(self.json["longest_us"], {"value": 4000, "where": "asking, 2 pairs, pinned"})

    def test_it_has_the_commands_the_machine_and_every_round(self):
        contest = self.json["contests"][0]
        command = "loadgen request-reply --pairs 2 --warmup 1s --duration 3s --cpus 1 --closed"
        self.assertEqual(contest["commands"]["queen"], command)
        self.assertEqual(len(contest["rounds"]), 3)
        self.assertNotIn("scratch", json.dumps(self.json))
        self.assertTrue(self.json["machine"]["cpu"])
        self.assertTrue(contest["plot"].endswith("asking.svg"))


class BaselineReport(unittest.TestCase):
    def written(self, ours_us, baseline_us, again_us):
        """The report of one round with this CPU per message, and the limit's line for the terminal."""
        contest = CONTEST.with_baseline()
        cpu_us = {"queen": ours_us, "baseline": baseline_us, "baseline again": again_us}
        rounds = [{side: run(100, used_us) for side, used_us in cpu_us.items()}]
        turns = Turns(None, Timing(rounds=1, warmup_s=0.5, measured_s=1))
        with tempfile.TemporaryDirectory() as scratch:
            output = pathlib.Path(scratch)
            text = report.write(output, "perf/compare", turns, {(contest, PINNED): rounds}, {}, "true", "baseline")
            self.assertEqual(len(list(output.glob("baseline-*.json"))), 1)
            self.assertEqual(list(output.glob("compare-*")), [])
        return text, report.limit_text(next(report.judged(contest, PINNED, rounds)))

    def test_it_shows_both_ratios_and_the_limit(self):
        text, line = self.written(104, 100, 99)
        self.assertIn("| 1.040 (1.040 to 1.040) | 0.990 (0.990 to 0.990) | 1.030 | **not held** |", text)
        self.assertIn("not held: server CPU per message over baseline 1.040 (1.040 to 1.040), at most 1.030", line)
        self.assertIn("(baseline over itself: 0.990 (0.990 to 0.990))", line)

    def test_the_limit_is_higher_if_the_baseline_differs_from_itself(self):
        text, _ = self.written(104, 100, 80)
        self.assertIn("| 1.040 (1.040 to 1.040) | 0.800 (0.800 to 0.800) | 1.250 | held |", text)


if __name__ == "__main__":
    unittest.main()
