"""Runs the episodes of any seed against the broker at QUEEN_BIN, or shows one episode request by request."""

import argparse
import pathlib
import sys
import tempfile

# What pytest.ini puts on the path besides this package's directory: tests/python and the repository.
sys.path.extend(str(pathlib.Path(__file__).resolve().parents[up]) for up in (2, 4))

from .run import SEED, Run, start_ours
from .servers import Reference


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=SEED, help=f"seed of the episodes ({SEED})")
    parser.add_argument("--episode", help="runs only this one, such as Records-1-7, and shows its requests")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as directory,
        Reference() as kafka,
        start_ours(kafka, pathlib.Path(directory)) as brokers,
    ):
        run = Run(brokers, shows_requests=bool(options.episode))
        if options.episode:
            run.episode(options.episode)
        else:
            run.all_episodes(options.seed)
            print(run.summary())
    print(*run.unknown_differences(), sep="\n")
    return 1 if run.unknown else 0


if __name__ == "__main__":
    sys.exit(main())
