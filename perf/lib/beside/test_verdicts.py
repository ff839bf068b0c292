"""When a row of perf/neighbours holds."""

import unittest

from .figures import Latency, Round, Turn, turns, undisturbed, unstalled
from .results import NATS, Results, Side
from .rows import GROUPS, MAIN, ROWS

SQLITE, POSTGRES = Side("sqlite", ("reply", "push")), Side("postgres", ("reply", "push"))
BASELINE = Side("sqlite", ("reply", "push"), is_baseline=True)
BY_NAME = {row.name: row for row in ROWS}


def latencies(reply=0.25, push=2, p999=4):
    return {"reply": Latency(0.1, reply, p999, 50), "push": Latency(0.5, push, 50, 50)}


def measured(reply=0.25, push=2, p999=4, **others):
    return Round(latencies(reply, push, p999), latencies(), **others)


def misses(*rounds, row="batches", side=SQLITE, others=()):
    results = Results([side], [BY_NAME[row]])
    for of, figures in [*((side, one) for one in rounds), *others]:
        results.rounds[of, row].append(figures)
    return results.misses(side, BY_NAME[row])


def scrape(longest_s, long_polls=0, stalls=0):
    values = {"longest_poll_seconds": longest_s, "long_polls_total": long_polls, "stalls_total": stalls}
    return {f'queen_task_{name}{{thread="data-0",task="push"}}': value for name, value in values.items()}


class Verdicts(unittest.TestCase):
    def test_the_least_stolen_of_up_to_three_tries_counts(self):
        for shares, counted in ([0.004], 0.004), ([0.1, 0], 0), ([0.3, 0.1, 0.2, 0], 0.1):
            tries = (Round(stolen_share=share) for share in shares)
            self.assertEqual(undisturbed(tries.__next__).stolen_share, counted)

    def test_a_stall_without_a_neighbour_is_measured_again_up_to_twice(self):
        for pushes_ms, counted in ([4], 4), ([155, 2], 2), ([155, 60, 40, 2], 40):
            tries = (measured(push=push) for push in pushes_ms)
            self.assertEqual(unstalled(tries.__next__).beside["push"].p99_ms, counted)

    def test_a_stall_alone_or_in_the_control_is_reported_and_widens_no_limit(self):
        for alone, control in (latencies(push=155), {}), (latencies(), latencies(push=155)):
            row = BY_NAME["backup"]
            results = Results([SQLITE], [row])
            results.rounds[SQLITE, row.name].append(Round(latencies(push=6.1), alone, control, job_s=1))
            self.assertRegex(results.line(SQLITE, row), "155.00 stalled.*misses push")

    def test_a_disk_that_is_always_slow_has_not_stalled(self):
        self.assertEqual(misses(Round(latencies(push=60), latencies() | {"push": Latency(8, 20, 50, 50)})), [])

    def test_a_p99_may_triple_or_grow_by_a_millisecond(self):
        self.assertEqual(misses(measured(1.25, 6)), [])
        self.assertEqual(misses(measured(1.26, 6.1)), ["reply", "push"])

    def test_only_a_slower_control_changes_the_limit(self):
        self.assertEqual(misses(measured(3, 6, control=latencies(1, 1))), [])
        self.assertEqual(misses(measured(3.1, 6, control=latencies(1, 1))), ["reply"])

    def test_the_neighbour_needs_nine_tenths_of_its_rate(self):
        self.assertEqual(misses(measured(rate_share=0.9)), [])
        self.assertEqual(misses(measured(rate_share=0.89)), ["rate"])

    def test_the_median_of_the_rounds_decides(self):
        bad = measured(9, turns=[Turn("push", 3, False, 1, 0)])
        self.assertEqual(misses(measured(), bad, measured()), [])
        self.assertEqual(misses(bad, measured(), bad), ["reply", "turn"])

    def test_only_jobs_have_a_limit_on_the_p999(self):
        self.assertEqual(misses(measured(p999=5)), [])
        self.assertEqual(misses(measured(p999=5, job_s=1), row="backup"), ["p99.9"])

    def test_a_job_may_take_three_times_as_long_as_on_the_baseline(self):
        older = [(BASELINE, measured(job_s=1))]
        self.assertEqual(misses(measured(job_s=3), row="backup", others=older), [])
        self.assertEqual(misses(measured(job_s=3.1), row="backup", others=older), ["duration"])

    def test_only_the_push_may_wait_and_only_for_one_atomic_write(self):
        self.assertEqual(misses(measured(5, 26, step_ms=20), row="transaction"), ["reply"])
        self.assertEqual(misses(measured(push=27, step_ms=20), row="transaction"), ["push"])
        self.assertEqual(misses(measured(push=26, step_ms=20), row="wide-push"), ["push"])

    def test_on_postgres_the_push_has_a_limit_only_beside_cleanup(self):
        self.assertEqual(misses(measured(9, 99), side=POSTGRES), ["reply"])
        self.assertEqual(misses(measured(9, 99), side=POSTGRES, row="retention"), ["reply", "push"])

    def test_the_reply_takes_a_fifth_of_a_slow_nats(self):
        for theirs_ms, expected in (5, []), (6, ["NATS"]), (6.25, []):
            self.assertEqual(misses(measured(1.25), others=[(NATS, measured(theirs_ms))]), expected)

    def test_an_error_in_one_round_fails_the_run_and_is_reported(self):
        results = Results([SQLITE], [BY_NAME["backup"]])
        results.rounds[SQLITE, "backup"].append(measured(job_s=1))
        self.assertTrue(results.all_hold())
        results.errors[SQLITE, "backup"] = "the disk\nis full"
        self.assertFalse(results.all_hold())
        self.assertIn("the disk is full", results.markdown())


class Turns(unittest.TestCase):
    def test_the_polls_of_the_set_up_do_not_count(self):
        self.assertEqual(turns(scrape(0.5, 3, 1), scrape(0.5, 3, 1)), [])

    def test_a_new_maximum_is_exact(self):
        self.assertEqual(turns({}, scrape(0.001)), [Turn("push", 1, False, 0, 0)])
        self.assertEqual(turns(scrape(0.25, 3, 1), scrape(0.5, 5, 2)), [Turn("push", 500, False, 2, 1)])

    def test_a_long_poll_below_the_set_ups_maximum_has_a_bound(self):
        self.assertEqual(turns(scrape(0.5, 3, 1), scrape(0.5, 4, 1)), [Turn("push", 5, True, 1, 0)])
        self.assertEqual(turns(scrape(0.5, 3, 1), scrape(0.5, 4, 2)), [Turn("push", 500, True, 1, 1)])


class Table(unittest.TestCase):
    def test_names_are_unique_and_the_main_rows_exist(self):
        self.assertEqual(len({*BY_NAME, *GROUPS}), len(ROWS) + len(GROUPS))
        self.assertEqual({row.name for row in GROUPS["main"]}, set(MAIN))

    def test_scaling_keeps_the_load_and_the_brokers_limits(self):
        scaled = [BY_NAME[name].scaled(10) for name in ("pipeline", "transaction", "backup")]
        self.assertEqual([(row.size, row.per_s) for row in scaled], [(50_000, 1), (50_000, 0.4), (2000, None)])
