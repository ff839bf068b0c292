"""Tests how perf/cluster judges and keeps figures, and the table that is made of them. They need no server."""

import pathlib
import tempfile
import unittest

from lib.cluster import record
from lib.cluster.call_probes import outage_of
from lib.cluster.record import Result
from lib.cluster.row import Measured
from lib.cluster.systems import TUNED
from lib.cluster.tables import ROWS
from lib.cluster.tables.calls import owner
from lib.cluster.tables.events import FAULTY, timeline
from lib.harness.children import Failed
from lib.page import events, readme

PAGE = "# Failures\n\nText.\n\n## Limits\n\nMore.\n"


def result(*figures, error=""):
    return Result("1.0", "Z80", list(figures), error)


def sample():
    return {row.key: result() for row in ROWS}


class Figures(unittest.TestCase):
    def test_a_limit_itself_is_no_miss(self):
        self.assertEqual([Measured("", value, at_most=0, at_least=0).is_missed for value in (-1, 0, 1)], [True, False, True])

    def test_an_outage_that_has_not_ended_misses_any_limit(self):
        self.assertTrue(Measured("", 1, at_most=5, is_lower_bound=True).is_missed)

    def test_calls_are_out_from_the_first_failure_until_the_next_reply_after_the_last(self):
        calls = [(1, 1.5), (2, None), (3, 3.1), (4, None), (5, 5.25), (9, 9.1)]
        outages = [outage_of(calls[:count]) for count in (1, 4, 6)]
        self.assertEqual([(outage.longest_s, outage.is_over) for outage in outages], [(0.5, True), (2, False), (3.25, True)])

    def test_owners_match_the_brokers_test_vectors(self):
        members = ["queen-1", "queen-2", "queen-3"]
        self.assertEqual([owner(members, "presence", f"room-{number}") for number in range(1, 7)], [1, 0, 0, 2, 2, 1])

    def test_a_pattern_selects_rows_that_have_all_its_parts(self):
        self.assertEqual([row.key for row in ROWS if row.matches("kill/nats")], ["events/kill/nats"])

    def test_a_row_replaces_only_its_own_result(self):
        with tempfile.TemporaryDirectory() as directory:
            file = pathlib.Path(directory, record.FILE_NAME)
            for key, value in ("a", 1), ("b", 2), ("a", 3):
                record.keep(file, key, result(Measured("", value)))
            self.assertEqual({key: kept.figures[0].value for key, kept in record.load(file).items()}, {"a": 3, "b": 2})

    def test_a_value_of_the_wrong_type_is_named(self):
        wrong = {"None is no float": Measured("", None), "'1' is no float": Measured("", 1, timeline_s=[(0, "1")]), "5 is no str": Measured(5, 1)}
        for message, figure in wrong.items():
            with tempfile.TemporaryDirectory() as directory:
                file = pathlib.Path(directory, record.FILE_NAME)
                record.keep(file, "a", result(figure))
                with self.assertRaisesRegex(Failed, f"cluster.json is damaged.*{message}"):
                    record.load(file)


class Table(unittest.TestCase):
    def test_each_figure_stands_under_its_system_and_faults_are_named(self):
        found = sample()
        found["events/hang/queen"] = result(Measured("ephemeral", 4.04, rounds=[3.3, 4.04, 4.1]), Measured("Kafka", 150, is_lower_bound=True), Measured(TUNED, 11))
        found["events/hang/kafka"] = result(Measured("Kafka", 60), Measured(FAULTY, 3, note="3 missing"))
        page = events.page(found, PAGE)
        self.assertIn("| A broker hangs |  | 3.3 to 4.1 |  | over 150 (11) |  |  | 60 |", page)
        self.assertIn("3 missing", page)

    def test_the_readme_gets_the_outages_and_who_has_the_shorter(self):
        names = ("Kafka", "durable", "ephemeral", "calls")
        found = {row.key: result(*(Measured(name, 3) for name in names)) for row in ROWS if row.system == "queen"}
        found |= {row.key: result(Measured("Kafka", 9), Measured("JetStream", 3.1), Measured("NATS", 0), Measured("calls", 9)) for row in ROWS if row.system != "queen"}
        rows = events.readme_rows(found)
        self.assertEqual(rows[readme.KAFKA_KILL], ["3.0 s", "Kafka: 9.0 s", "Queen"])
        self.assertEqual(rows[readme.JOBS_HANG], ["3.0 s", "JetStream: 3.1 s", "too close to call"])
        self.assertEqual(rows[readme.MESSAGES_HANG], ["3.0 s", "NATS: 0.0 s", "NATS"])

    def test_a_timeline_has_the_longest_latency_of_each_step_around_the_fault(self):
        self.assertEqual(timeline([(101, 2), (100.01, 5), (100.02, 1), (50, 9), (150, 9)], 100), [(0, 5), (1, 2)])

    def test_the_chart_needs_every_timeline(self):
        found = {row.key: result(*(Measured(name, 1, timeline_s=[(-1, 1), (1, 1)]) for name in ("Kafka", "calls"))) for row in ROWS}
        self.assertEqual(events.chart(found).count("<polyline"), 4)
        with self.assertRaisesRegex(Failed, "--only events/kill$"):
            events.chart(found | {"events/kill/kafka": result(Measured("Kafka", 1))})

    def test_only_its_own_section_changes(self):
        page = events.page(sample(), PAGE)
        self.assertEqual(page.replace(events.section(sample()), ""), PAGE)
        self.assertEqual(events.page(sample(), page), page)

    def test_missing_and_failed_rows_are_named(self):
        found = sample() | {"events/kill/nats": result(error="no start")}
        del found["events/hang/kafka"]
        with self.assertRaisesRegex(Failed, "--only events/kill/nats,events/hang/kafka$"):
            events.page(found, PAGE)
