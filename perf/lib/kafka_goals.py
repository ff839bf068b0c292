"""What the storage has to reach in perf/kafka."""

import dataclasses

RATE, COMMITS, CPU, P99, P999 = "records_per_s", "transactions_per_s", "cpu_us", "p99_ms", "p999_ms"
DEFAULTS, SYNCED, BASELINE = "kafka", "kafka-fsync", "baseline-sqlite"


@dataclasses.dataclass(frozen=True)
class Goal:
    """A limit for a server's figure in a row: for its ratio to that of the side `over`, or for the figure itself."""

    server: str
    row: str
    figure: str
    limit: float
    over: str = ""

    def is_reached(self, value: float) -> bool:
        return value >= self.limit if self.figure in (RATE, COMMITS) else value <= self.limit

    def __str__(self) -> str:
        side = "at least" if self.figure in (RATE, COMMITS) else "at most"
        return f"{side} {self.limit:g}" + (f" × {self.over}" if self.over else "")


GOALS = (
    Goal("queen-sqlite", "produce-1k", RATE, 0.9, DEFAULTS),
    Goal("queen-sqlite", "produce-100", RATE, 1, DEFAULTS),
    Goal("queen-sqlite", "produce-1k", CPU, 0.7, DEFAULTS),
    Goal("queen-sqlite", "produce-100", CPU, 0.7, DEFAULTS),
    Goal("queen-sqlite", "producers-16", RATE, 3.3, SYNCED),
    Goal("queen-sqlite", "producers-1", RATE, 1.3, SYNCED),
    Goal("queen-sqlite", "latency", P99, 0.5, SYNCED),
    Goal("queen-sqlite", "end-to-end", P99, 0.5, SYNCED),
    Goal("queen-sqlite", "end-to-end", P999, 0.5, SYNCED),
    Goal("queen-sqlite", "java-1k-256k-8p-none", RATE, 1.3, SYNCED),
    Goal("queen-sqlite", "java-1k-256k-8p-none", CPU, 0.8, SYNCED),
    Goal("queen-sqlite", "java-1k-256k-8p-lz4", RATE, 1.1, SYNCED),
    Goal("queen-sqlite", "java-1k-256k-8p-zstd", RATE, 1.1, SYNCED),
    Goal("queen-sqlite", "consume-cold", RATE, 0.8, DEFAULTS),
    Goal("queen-sqlite", "consume-cold", CPU, 3.5, DEFAULTS),
    Goal("queen-sqlite", "consume-cold", RATE, 0.9, BASELINE),
    Goal("queen-sqlite", "consume-lagging", RATE, 0.9, BASELINE),
    Goal("queen-sqlite", "spread", RATE, 0.9, BASELINE),
    Goal("queen-sqlite", "transactions-1", COMMITS, 0.9, BASELINE),
    Goal("queen-sqlite", "transactions-16", COMMITS, 0.9, BASELINE),
    Goal("cached-sqlite", "produce-100", RATE, 1.1, DEFAULTS),
    Goal("cached-sqlite", "producers-1", RATE, 1, DEFAULTS),
    Goal("cached-sqlite", "producers-16", RATE, 1, DEFAULTS),
    Goal("cached-sqlite", "latency", P99, 1, DEFAULTS),
    Goal("queen-postgres", "produce-1k", RATE, 1.4, SYNCED),
    Goal("queen-postgres", "java-1k-256k-8p-none", RATE, 1.1, SYNCED),
    Goal("queen-postgres", "consume-cold", RATE, 0.4, DEFAULTS),
    Goal("queen-postgres", "retention", "wal_per_byte", 1.2),
    Goal("queen-postgres", "memory", "memory_mb", 0.5, DEFAULTS),
    # On PostgreSQL the database's driver runs on that thread too, so only a profile tells the role's share.
    Goal("split-sqlite", "produce-1k", "store_us_per_kb", 0.3),
)
