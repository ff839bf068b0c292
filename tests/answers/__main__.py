"""Sends the same generated requests to a published queen-engine and to our broker, both on PostgreSQL, and compares the
answers.

Every difference has to be listed with its reason in differences.py. Those of a listed reason are counted.
"""

import argparse
import collections
import json
import pathlib
import random
import re
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "perf"))

from lib.broker import start_broker  # noqa: E402
from lib.peers import Peers  # noqa: E402

from .differences import KNOWN  # noqa: E402
from .exchange import Pair, text  # noqa: E402
from .generator import Episode  # noqa: E402

EPISODE_REQUESTS = 40


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--broker", required=True, help="path of the built broker")
    parser.add_argument("--queen-engine", help="path of a built queen-engine, instead of installing it")
    parser.add_argument("--seed", type=int, default=1, help="seed of the generator (1)")
    parser.add_argument("--requests", type=int, default=4000, help="number of requests (4000)")
    parser.add_argument("--episode", type=int, help="runs only this episode, and shows its requests and our answers")
    parser.add_argument("--all", action="store_true", help="shows all unknown differences, not only the first of a kind")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, Peers(["queen-engine"], options.queen_engine) as peers:
        with peers.database() as older, peers.database() as ours:
            with peers.start("queen-engine", None, older) as engine, start_broker(options.broker, directory, 0, ours) as broker:
                pair = Pair(engine.port, broker.port)
                comparison = Comparison(pair, options.seed)
                if options.episode:
                    comparison.run_episode(options.episode, shows_requests=True)
                else:
                    comparison.run(options.requests)
                pair.close()
    return comparison.report(options.all)


class Comparison:
    """Runs episodes and sorts the differences into known and unknown ones."""

    def __init__(self, pair, seed):
        self.pair = pair
        self.seed = seed
        self.requests = 0
        self.known = collections.Counter()
        self.unknown = []

    def run(self, requests):
        episode = 0
        while self.requests < requests:
            episode += 1
            self.run_episode(episode)

    def run_episode(self, number, shows_requests=False):
        """Ends early at a difference after which the brokers no longer have the same messages."""
        episode = Episode(random.Random(self.seed * 1_000_000 + number), f"{self.seed}-{number}")
        for _ in range(EPISODE_REQUESTS):
            method, path, body, is_spoiled = episode.request()
            (status, answer), ours, differences = self.pair.ask(method, path, body)
            if shows_requests:
                print(f"{method} {path} {json.dumps(body, ensure_ascii=False)}\n    {text(ours)}")
            self.requests += 1
            rules = [
                next((rule for rule in KNOWN if rule.explains(method, path, is_spoiled, difference)), None)
                for difference in differences
            ]
            unknown = [difference for difference, rule in zip(differences, rules) if rule is None]
            if unknown:
                self.unknown.append((number, method, path, body, unknown))
            self.known.update(rule for rule in rules if rule)
            if unknown or any(rule.parts for rule in rules):
                return
            episode.learn(path, body, answer)

    def report(self, shows_all):
        """Prints the result and returns the exit code."""
        print(f"{self.requests:,} requests with seed {self.seed}; known differences:")
        for reason in dict.fromkeys(rule.reason for rule in KNOWN):
            count = sum(count for rule, count in self.known.items() if rule.reason == reason)
            print(f"{count or 'none':>7}  {reason}")
        kinds = set()
        for episode, method, path, body, differences in self.unknown:
            found = {(method, kind_of(path), re.sub(r"\d+", "", difference.path)) for difference in differences}
            if shows_all or not found <= kinds:
                print(f"\nepisode {episode}: {method} {path} {json.dumps(body, ensure_ascii=False)}")
                print(*(f"  {difference}" for difference in differences), sep="\n")
            kinds |= found
        print(f"\n{len(self.unknown):,} answers with unknown differences")
        return 1 if self.unknown else 0


def kind_of(path):
    """The beginning of a path, without names and ids."""
    return "/".join(path.partition("?")[0].split("/")[:4])


if __name__ == "__main__":
    sys.exit(main())
