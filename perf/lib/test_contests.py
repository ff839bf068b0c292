"""Tests that the table of contests is consistent. They need neither a server nor a network."""

import unittest

from lib.contests import BASELINE_CONTESTS, CONTESTS, FREE, METRICS, PEERS, PINNED


class Table(unittest.TestCase):
    def test_names_are_unique_and_fit_a_file(self):
        names = [contest.name for contest in CONTESTS]
        self.assertEqual(len(names), len(set(names)))
        for name in names:
            self.assertRegex(name, r"^[a-z0-9-]+$")

    def test_a_limit_names_a_metric_and_a_side_of_its_contest(self):
        for contest in CONTESTS:
            others = {side.name for side in contest.sides[1:]}
            for limit in contest.limits:
                self.assertIn(limit.metric, METRICS)
                self.assertIn(limit.beside, others | {None}, contest.name)

    def test_a_server_is_ours_the_floor_or_a_peer(self):
        servers = {side.server for contest in CONTESTS for side in contest.sides}
        self.assertEqual(servers - {"queen", "floor"}, set(PEERS))


class Choice(unittest.TestCase):
    def setUp(self):
        self.contest = next(contest for contest in CONTESTS if contest.name == "request-reply-8")

    def test_a_missing_peer_removes_its_limits(self):
        left = self.contest.among({"queen-engine"}, [PINNED, FREE])
        self.assertEqual([side.name for side in left.sides], ["queen", "redis"])
        self.assertEqual({limit.beside for limit in left.limits}, {"redis"})

    def test_a_contest_without_other_sides_is_left_out(self):
        self.assertIsNone(self.contest.among(set(PEERS), [PINNED, FREE]))

    def test_a_contest_of_one_side_stays(self):
        parked = next(contest for contest in CONTESTS if contest.name == "parked")
        self.assertIsNotNone(parked.among(set(PEERS), [PINNED]))
        self.assertIsNone(parked.among(set(), [FREE]))


class Baseline(unittest.TestCase):
    def setUp(self):
        self.contests = {contest.name: contest.with_baseline() for contest in CONTESTS}

    def test_every_side_has_the_load_and_the_store_of_ours(self):
        for name in BASELINE_CONTESTS:
            ours, *older = self.contests[name].sides
            self.assertEqual((ours.name, ours.server), ("queen", "queen"))
            self.assertEqual([side.name for side in older], ["baseline", "baseline again"])
            for side in older:
                self.assertEqual((side.server, side.load, side.store), ("baseline", ours.load, ours.store))

    def test_the_limit_is_on_cpu_or_on_the_memory_of_parked_pops(self):
        metrics = {name: [limit.metric for limit in self.contests[name].limits] for name in BASELINE_CONTESTS}
        self.assertEqual(metrics.pop("parked"), ["bytes_each"])
        self.assertEqual(metrics.pop("durable-batches"), ["cpu_us", "interval_us"])
        self.assertEqual(set(map(tuple, metrics.values())), {("cpu_us",)})

    def test_contests_without_the_broker_or_within_it_are_left_out(self):
        for name in ("generator", "two-shards-8", "durable-many-each"):
            self.assertIsNone(self.contests[name])


if __name__ == "__main__":
    unittest.main()
