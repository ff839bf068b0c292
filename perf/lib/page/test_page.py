"""Tests perf/report with sample results. They need no server."""

import contextlib
import dataclasses
import io
import itertools
import pathlib
import re
import subprocess
import tempfile
import unittest
from unittest import mock
from xml.etree import ElementTree

from lib.cluster.row import Measured
from lib.contests import CONTESTS, METRICS, PEERS
from lib.harness.children import Failed
from lib.page import measure, readme, render, results
from lib.page.chart import LINES_BOTTOM, LINES_TOP, WIDTH, Panel, bar_chart, latency_chart
from lib.page.figures import Figure, factor, micros, number, times
from lib.page.parts import PARTS, SECTION_PARTS
from lib.page.results import Results, Setup
from lib.page.sizing import LOADS
from lib.place import ROOT

SETUP = Setup("0123abcd", "dist", "2 cores of Z80", 3, 1.5)
README = f"before\n\n{readme.MARK}| old |\n|---|\n\n| another table |\n"
PAGE = "docs/performance.md"


def option(part, name):
    return re.search(rf"--{name}[ =](\S*)", PARTS[part])[1].split(",")


def compared(part):
    """A result of perf/compare with only the contests and sides that the part selects."""
    missing, contests = set(PEERS) - set(option(part, "peers")), []
    for contest in CONTESTS:
        if contest.name in option(part, "only"):
            sides = contest.among(missing, option(part, "placements")).sides
            rounds = [
                {side.name: dict.fromkeys([*METRICS, "rate_per_s", "offered_per_s"], value * nth) for nth, side in enumerate(sides, 1)}
                for value in (110, 90, 100)
            ]
            contests.append({"name": contest.name, "rounds": rounds})
    return {"contests": contests, "faults": [], "peers": dict.fromkeys(option(part, "peers"), "server v=1.2.3 lib-4.5.6")}


def beside(reply_ms, *misses):
    times_ms = {"alone": 1, "beside": reply_ms}
    one = {when: {"reply": {"p99_ms": ms}, "push": {"p99_ms": 3 * ms}} for when, ms in times_ms.items()}
    return {"rounds": [one], "misses": misses}


def sample():
    metrics = ("records_per_s", "mb_per_s", "cpu_us", "p50_ms", "p99_ms", "memory_mb", "start_ms")
    servers = {name: [dict.fromkeys(metrics, 1000 * nth)] for nth, name in enumerate(option("kafka", "servers"), 1)}
    rows = dict.fromkeys([*option("kafka", "only"), "start", "memory"], servers)
    edges = {side: {"cpu_us": 5} for side in ("plain", "tokens", "TLS", "TLS and tokens")}
    shares = {side: {"rate_per_s": [rate], "cpu_us": [7]} for side, rate in (("queen-sqlite", 10), ("kafka", 20))}
    direct = [Measured("peak", 123.4, "MB/s"), Measured.ratio("noisy", [0.5, 0.6, 1.1]), Measured.ratio("clear", [0.5, 0.6, 0.9])]
    calls = [{"name": f"{metric}, {side}", "value": us, "rounds": [us]} for metric in ("CPU a call", "median", "p99") for side, us in (("Queen", 3), ("NATS", 4))]
    names = ("rate", "CPU a job", "of that, PostgreSQL's", "busiest store thread")
    jobs = [f"{name} {side}" for name in names for side in ("at one broker", "over three")]
    parts = {
        "jobs": {
            f"jobs/{row}": {"version": "", "machine": "", "figures": [{"name": name, "value": 10 * at + nth} for nth, name in enumerate(jobs)]}
            for at, row in enumerate(("partitions/queen", "messages/queen", "messages/nats", "messages/kafka", "store-threads/queen"), 1)
        },
        "worker-clients": {"kafka": "4.4.0", "loads": {"python-20": {"queen-sqlite": {"took_s": [2.5]}}, "share-1": shares}},
        "direct": {"figures": list(map(dataclasses.asdict, direct))},
        **{part: compared(part) for part, command in PARTS.items() if command.startswith("compare ")},
        "kafka": {"kafka": "4.0.0", "machine": {"cores": 2}, "rows": rows},
        "edge": {"rounds": [dict.fromkeys(("push", "push-batch", "connect"), edges)]},
        "sizing": {"threads_us": {load: [{"queen-data-0": 2, "queen-data-1": 5, "queen-store": 3}] for load in LOADS}},
        "neighbours": {
            "has_real_time": True,
            "rows": [
                {"title": "a backup", "sides": {"sqlite": beside(4, "push")}},
                {"title": "batches", "sides": {"sqlite": beside(2), "nats": beside(10)}},
            ],
        },
        "cluster": {
            f"mesh/{row}/queen": {"version": "", "machine": "", "figures": [{"name": "a", "value": 4, "rounds": [3, 4, 9]}] * count}
            for row, count in (("forwarding", 3), ("hand-over", 2), ("wakes", 3))
        } | {f"calls/{row}/queen": {"version": "", "machine": "", "figures": calls} for row in ("lone", "batches", "nearby", "nearby-open")},
    }
    return Results(SETUP, parts)


class Figures(unittest.TestCase):
    def test_numbers_have_three_digits_and_no_exponent(self):
        self.assertEqual([number(value) for value in (1_234_567, 12.34, 0.01234)], ["1,230,000", "12.3", "0.0123"])

    def test_a_time_gets_its_unit_after_rounding(self):
        self.assertEqual([micros(us) for us in (999, 999.7, 4.02e6, -1500)], ["999 µs", "1 ms", "4.02 s", "-1.5 ms"])

    def test_only_several_rounds_have_a_spread(self):
        self.assertEqual(Figure([130, 90, 100]).text(micros), "100 µs ±20%")
        self.assertEqual(Figure([100]).text(micros), "100 µs")

    def test_a_wide_range_is_written_out(self):
        self.assertEqual(Figure([2000, 90, 100]).text(micros), "100 µs (90 µs to 2 ms)")

    def test_a_ratio_is_taken_within_each_round(self):
        self.assertEqual(Figure([2, 4, 12]).over(Figure([1, 8, 6])).median, 2)

    def test_a_ratio_whose_range_includes_1_is_level(self):
        ratios = [Figure(rounds).over(Figure([10] * 3)) for rounds in ([9, 15, 16], [10, 15, 16], [11, 15, 16], [5, 6, 9])]
        self.assertEqual(list(map(times, ratios)), ["level", "level", "1.50 ×", "0.60 ×"])
        self.assertEqual(list(map(factor, ratios[::2])), ["level (0.90 to 1.60 times) with", "1.50 (1.10 to 1.60) times"])


class Charts(unittest.TestCase):
    def chart(self, bars):
        return ElementTree.fromstring(bar_chart("a < b", [Panel("rate", number, bars)] * 2))

    def test_bars_are_proportional_to_their_medians(self):
        _, short, long, *_ = self.chart({"Queen": Figure([1, 2, 9]), "other": Figure([6])}).findall("{*}rect")
        self.assertAlmostEqual(float(long.get("width")) / float(short.get("width")), 3, places=2)

    def test_an_outlier_stays_within_the_chart(self):
        *_, line, _axis = self.chart({"Queen": Figure([1, 2, 900])}).findall("{*}path")
        self.assertLess(float(re.search(r"H([\d.]+)", line.get("d"))[1]), WIDTH)

    def test_each_factor_of_ten_in_latency_is_the_same_step_up(self):
        lines = {"Queen": [(-1, 0.001), (0, 0.01), (1, 0.1)], "other": [(-1, 0), (1, 900)]}
        other, ours = ElementTree.fromstring(latency_chart("a", {"b": lines}, "c", "kill")).findall("{*}polyline")
        heights = [[float(point.split(",")[1]) for point in line.get("points").split()] for line in (other, ours)]
        self.assertEqual(heights[0], [LINES_BOTTOM, LINES_TOP])
        self.assertEqual([round(low - high) for low, high in itertools.pairwise(heights[1])], [40, 40])

    def test_labels_stay_text(self):
        self.assertIn("<b> & c", list(self.chart({"<b> & c": Figure([0])}).itertext()))


class Page(unittest.TestCase):
    def test_it_names_its_setup_and_the_versions_that_ran(self):
        page = render.files(sample(), README)[PAGE]
        for text in ("commit 0123abcd, on 2 cores of Z80", "\nperf/report --rounds 3 --seconds 1.5\n", "NATS 1.2.3."):
            self.assertIn(text, page)

    def test_each_side_stands_under_its_name(self):
        page = render.files(sample(), README)[PAGE]
        self.assertIn("| 8 pairs: NATS | 200 ±10% | 200 µs ±10% |", page)
        self.assertRegex(page, r"SQLite \| PostgreSQL \|\n.*\n.*\| 200 ±10% \| 100 ±10% \|")

    def test_it_shows_exactly_the_charts_that_are_written(self):
        files = render.files(sample(), README)
        shown = [f"docs/{path}" for path in re.findall(r"\((images/.*)\)", files[PAGE])]
        self.assertCountEqual([*shown, PAGE, "docs/operate/sizing.md", "README.md"], files)

    def test_the_first_thread_to_fill_up_is_a_shard_only_where_more_shards_would_not_help(self):
        page = render.files(sample(), README)["docs/operate/sizing.md"]
        self.assertIn("one queue | 5, 2 | `queen-store` 3 | one shard | 200,000 | 2.0 |", page)
        self.assertIn("64 queues | 5, 2 | `queen-store` 3 | `queen-store` | 333,000 | 3.3 |", page)

    def test_neighbours_share_one_scale_and_show_their_misses(self):
        files = render.files(sample(), README)
        _, _, ours, _, theirs = ElementTree.fromstring(files["docs/images/neighbours.svg"]).findall("{*}rect")
        self.assertAlmostEqual(float(theirs.get("width")) / float(ours.get("width")), 5, places=1)
        self.assertIn("| a backup | 12 ms | 4 ms |  | push |\n| batches | 6 ms | 2 ms | 10 ms | none |", files[PAGE])

    def test_a_section_that_is_written_alone_names_its_own_commit_and_changes_no_other(self):
        page = render.files(sample(), README)[PAGE]
        for name, parts in SECTION_PARTS.items():
            newer = Results(dataclasses.replace(SETUP, commit="fedc"), {part: sample().parts[part] for part in parts})
            written = render.section_files(name, newer, page, README)[PAGE]
            self.assertEqual(written.count("fedc"), 1)
            self.assertEqual(written.replace("fedc", SETUP.commit), page)

    def test_the_committed_page_has_the_headings_that_a_run_writes(self):
        pages = render.files(sample(), README)[PAGE], (ROOT / PAGE).read_text()
        self.assertEqual(*(re.findall(r"(?m)^#+ (?!Faults).*", page) for page in pages))

    def test_sides_that_change_places_are_level_in_the_page_and_the_readme(self):
        found = sample()
        found.parts["open-loop"]["contests"][0]["rounds"][1]["nats"]["p99"] = 1
        files = render.files(found, README)
        self.assertIn("| *Queen / NATS* | 0.50 × | level | 0.50 × | 0.50 × |", files[PAGE])
        self.assertIn(f"| {readme.MEDIAN} | 100 µs | NATS: 200 µs | Queen |", files["README.md"])
        self.assertIn(f"| {readme.TAIL} | 100 µs | NATS: 200 µs | too close to call |", files["README.md"])

    def test_noise_does_not_make_a_token_cheaper_than_none(self):
        found = sample()
        costs = [{"plain": 14, "tokens": us, "TLS": 16, "TLS and tokens": 19} for us in (10, 11, 15)]
        loads = found.parts["edge"]["rounds"][0]
        found.parts["edge"]["rounds"] = [{load: {side: {"cpu_us": us} for side, us in one.items()} for load in loads} for one in costs]
        self.assertIn("| one message | 14 µs | level with plain | 16 µs | 19 µs |", render.files(found, README)[PAGE])

    def test_the_chart_of_neighbours_names_the_priority_of_the_probes(self):
        for has_real_time, word in (True, "with"), (False, "without"):
            found = sample()
            found.parts["neighbours"]["has_real_time"] = has_real_time
            self.assertIn(f"probes ran {word} real-time", render.files(found, README)["docs/images/neighbours.svg"])

    def test_it_shows_the_replies_in_time_for_each_load(self):
        self.assertIn("| 60 | 100 ±10% | 100 ±10% | 200 ±10% |\n| 100 |", render.files(sample(), README)[PAGE])

    def test_it_shows_calls_over_three_brokers(self):
        self.assertIn("| at random, CPU of a lone call | 3 µs | 4 µs | 0.75 × |", render.files(sample(), README)[PAGE])

    def test_it_shows_jobs_over_three_brokers(self):
        files = render.files(sample(), README)
        self.assertIn("leases per message | 21 | 23 µs | 25 µs | 22 µs |\n| JetStream | 31 | 33 µs |  |  |", files[PAGE])
        self.assertIn(f"| {readme.JOBS} | 21 | JetStream: 31 | JetStream |", files["README.md"])

    def test_a_peer_that_answers_nothing_in_time_loses(self):
        self.assertEqual(readme.cells(Figure([46, 45]), Figure([0, 0]), "NATS", number), ["45.5", "NATS: 0", "Queen"])

    def test_it_shows_workers_and_direct_writes(self):
        page = render.files(sample(), README)[PAGE]
        self.assertIn("| from a backlog: JetStream | 200 ±10% | 200 µs ±10% |", page)
        self.assertIn("| Queen, SQLite | 10 | 7 µs |\n| Kafka, defaults | 20 | 7 µs |", page)
        self.assertIn("| peak | 123 MB/s |\n| noisy | level |\n| clear | 0.60 × |", page)

    def test_the_readme_follows_the_section_on_clients_even_if_we_lose_and_keeps_its_other_rows(self):
        old = (ROOT / "README.md").read_text()
        new = render.section_files("fast-paths", sample(), (ROOT / PAGE).read_text(), old)["README.md"]
        changed = [now for then, now in zip(old.splitlines(), new.splitlines(), strict=True) if now != then]
        self.assertEqual(changed, [f"| {label} | 100 | NATS: 200 | NATS |" for label in (readme.PYTHON, readme.RUST)])

    def test_a_peers_faults_are_shown(self):
        found = sample()
        found.parts["ephemeral"]["faults"] = ["nats: 3 lost"]
        self.assertIn("- nats: 3 lost", render.files(found, README)[PAGE])

    def test_a_round_without_its_figure_is_an_error(self):
        found = sample()
        found.parts["open-loop"]["contests"][0]["rounds"][1]["nats"]["p99"] = None
        with self.assertRaisesRegex(Failed, "p99 of nats in verbs-open"):
            render.files(found, README)

    def test_only_the_marked_table_of_the_readme_changes(self):
        text = render.files(sample(), README)["README.md"]
        self.assertRegex(text, r"^before\n\n<!--.*\n(\|.*\n){18}\n\| another table \|\n$")
        self.assertIn(f"| {readme.BATCHES} | 1,000 | Kafka: 5,000 | Kafka |\n| {readme.SINGLES} | 2,000 | Kafka: 4,000 | Kafka |", text)
        self.assertEqual(render.files(sample(), text)["README.md"], text)

    def test_the_readme_needs_its_mark(self):
        render.files(sample(), (ROOT / "README.md").read_text())
        with self.assertRaisesRegex(Failed, "must have this line once"):
            render.files(sample(), "| old |\n")


class Runs(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.directory = pathlib.Path(scratch.name)
        for part in PARTS:
            results.keep(self.directory, part, SETUP, "old")

    def measure(self, parts, setup=SETUP, failing=None):
        def script(words):
            output = pathlib.Path(words[-1])
            output.mkdir()
            (output / "result.json").write_text('"new"')
            return int(output.name == failing)

        with mock.patch.object(measure, "exit_code", script), contextlib.redirect_stdout(io.StringIO()):
            measure.run(parts, dict.fromkeys(("broker", "loadgen", "floor", "rust_calls"), "program"), setup, self.directory)

    def test_a_failed_part_leaves_no_result_and_can_be_repeated_alone(self):
        self.measure(list(PARTS), failing="edge")
        with self.assertRaisesRegex(Failed, "--only edge$"):
            results.load(self.directory)
        self.measure(["edge"])
        self.assertEqual(set(results.load(self.directory).parts.values()), {"new"})

    def test_a_part_is_not_measured_beside_results_of_another_setup(self):
        for name, value in (("commit", "fedc"), ("machine", "6502"), ("rounds", 5), ("seconds", 2)):
            with self.assertRaisesRegex(Failed, f"has {name} .*, not {value}"):
                self.measure(["edge"], dataclasses.replace(SETUP, **{name: value}))
        self.assertEqual(results.load(self.directory).parts["edge"], "old")

    def test_a_whole_run_replaces_another_setup(self):
        self.measure(list(PARTS), dataclasses.replace(SETUP, commit="fedc"))
        self.assertEqual(results.load(self.directory).setup.commit, "fedc")

    def test_mixed_results_are_not_rendered(self):
        results.keep(self.directory, "edge", dataclasses.replace(SETUP, commit="fedc"), "old")
        with self.assertRaisesRegex(Failed, "edge has commit fedc"):
            results.load(self.directory)

    def test_a_damaged_result_is_named(self):
        file = results.path(self.directory, "edge")
        edits = ('"old"', "{}"), ('"old"', "null"), ("1.5", "null"), ("checksum", "other")
        for text in ("{", "[]", *(file.read_text().replace(*edit) for edit in edits)):
            file.write_text(text)
            with self.assertRaisesRegex(Failed, "edge.json is damaged .* remove it"):
                results.load(self.directory)

    def test_a_broker_with_uncommitted_changes_is_refused(self):
        printed = subprocess.CompletedProcess([], 0, "queen 0.3.0 (0123456789ab-dirty)")
        with mock.patch("subprocess.run", return_value=printed), self.assertRaisesRegex(Failed, "commit your changes"):
            measure.setup_of("queen", 3, 1)

    def test_the_profile_is_that_of_the_brokers_directory(self):
        with mock.patch("subprocess.run", return_value=subprocess.CompletedProcess([], 0, "0123456789ab")):
            self.assertEqual(measure.setup_of(pathlib.Path("target/release/queen"), 3, 1).profile, "release")
            with self.assertRaisesRegex(Failed, "cannot tell how"):
                measure.setup_of(pathlib.Path("bin/queen"), 3, 1)
