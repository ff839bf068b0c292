"""The report of perf/kafka: a table for each row, and the goals that the broker has to reach."""

from .kafka_goals import GOALS as STORAGE_GOALS
from .kafka_loads import IDLE_CROWD
from .kafka_servers import BASELINES, FACADES, KAFKAS, QUEENS
from .numbers import Ratio, median
from .place import machine_text

HEADINGS = {
    "records_per_s": "records/s",
    "mb_per_s": "MB/s",
    "transactions_per_s": "transactions/s",
    "commit_p50_ms": "commit p50 (ms)",
    "commit_p99_ms": "commit p99 (ms)",
    "cpu_us": "CPU per record (µs)",
    "check_us": "checking, per record (µs)",
    "store_us_per_kb": "store role's thread, per KB (µs)",
    "wal_per_byte": "bytes of WAL per byte",
    "disk_mb": "disk at the end (MB)",
    "p50_ms": "p50 (ms)",
    "p99_ms": "p99 (ms)",
    "p999_ms": "p99.9 (ms)",
    "max_ms": "longest (ms)",
    "producer_p99_ms": "the producer's p99 (ms)",
    "memory_mb": "memory (MB)",
    "start_ms": "start (ms)",
    "join_ms": "until all read (ms)",
    "leave_ms": "until the others read again (ms)",
    "java_percent": "Java consumer (% of a core)",
    "kcat_percent": "kcat (% of a core)",
    "crowd_percent": f"{IDLE_CROWD} times kcat (% of a core)",
    "watching_percent": "topic in use, no consumer (% of a core)",
    "alone_percent": "no topic in use (% of a core)",
}

# Each goal: how the names of its rows begin, the figure, and the limit of our ratio to each of `KAFKAS`, or None.
GOALS = (
    (("produce", "java", "consume"), "records_per_s", "at least", (1, 2)),
    (("produce", "java", "consume"), "cpu_us", "below", (1, 1)),
    ("latency", "p99_ms", "below", (1, 1)),
    ("transactions", "transactions_per_s", "at least", (None, 2)),
    ("transactions", "commit_p99_ms", "below", (None, 1)),
    ("memory", "memory_mb", "below", (0.5, 0.5)),
    ("start", "start_ms", "below", (0.1, 0.1)),
)
# The percentage of a core that an idle consumer may add.
IDLE_PERCENT_MAX = 0.1

# The facade's goals: its share of the listener's rate in produce-1k, and its percentage of a core with an idle consumer.
FACADE_RATE_MIN = 0.5
FACADE_IDLE_PERCENT_MAX = 1
FACADE_FIGURES = ("records_per_s", "transactions_per_s", "cpu_us", "memory_mb")
FACADE_TEXT = "Ratios are the facade's over the listener's on the same database. Its CPU time and memory include its broker's."
NOT_FOR_FACADES = {
    "retention": "its 50 MB/s may be more than a facade takes",
    **dict.fromkeys(("end-to-end", "consume-lagging"), "its 30 MB/s may be more than a facade takes"),
    "half-load": "the rate comes from the other servers, and may be more than a facade takes",
    "consume-cold": "its 5 GB take too long to write through a facade",
}

CHECKS_TEXT = (
    "The rows with batches of 16 KB. The broker times its checks by the clock, so a busy machine makes them look longer."
    " The goal is less CPU per record than kafka-fsync, wherever the baseline has less."
)
CHECKS_HEADINGS = [
    "row", "server", HEADINGS["check_us"], HEADINGS["cpu_us"], "the same of the baseline", "of kafka-fsync", "goal",
]


def markdown(result, titles):
    """`result["rows"]` holds, by row and by server, a list with the figures of each round."""
    lines = [
        f"# Queen and Apache Kafka {result['kafka']}, {result['date'][:10]}",
        "",
        f"`{result['command']}` at {result['commit']}, on {machine_text(result['machine'])}.",
        "",
        "Medians of the rounds. Ratios are ours over Kafka's in the same round, with their range in brackets.",
        "CPU time and memory include the database. Only `kafka` and `cached-*` acknowledge before they sync.",
        "Records from loadgen are random characters, which the broker's compression leaves as they are.",
    ]
    has_facade = any(name in FACADES for name in result["rows"].get("start", {}))
    for row, servers in result["rows"].items():
        names = [name for name in HEADINGS if any(name in figures for rounds in servers.values() for figures in rounds)]
        cells = [
            [server, str(sum(map(bool, rounds))), *(cell(rounds, name) for name in names)]
            for server, rounds in servers.items()
        ]
        lines += ["", f"**{row}**: {titles[row]}", "", *table(["", "rounds", *map(HEADINGS.get, names)], cells)]
        if has_facade and row in NOT_FOR_FACADES:
            lines += ["", f"Not measured with a facade: {NOT_FOR_FACADES[row]}."]
    if has_facade:
        lines += ["", "## The facade", "", FACADE_TEXT, "", *table(["row", "figure", "goal", *FACADES], facade_rows(result["rows"]))]
    if costs := list(check_costs(result["rows"])):
        lines += ["", "## Checking every batch", "", CHECKS_TEXT, "", *table(CHECKS_HEADINGS, costs)]
    if storage := list(storage_goals(result["rows"])):
        lines += ["", "## Goals of the storage", "", *table(["server", "row", "figure", "goal", "measured"], storage)]
    lines += ["", "## Goals", "", *table(["row", "figure", "goal", *QUEENS], goals(result["rows"]))]
    return "\n".join(lines) + "\n"


def goals(rows):
    """Yields the cells of each goal of these rows."""
    for prefixes, name, side, limits in GOALS:
        for row in (row for row in rows if row.startswith(prefixes)):
            columns = {server: column(rows[row].get(server, []), name) for server in QUEENS + KAFKAS}
            for kafka, limit in zip(KAFKAS, limits):
                if limit is None:
                    continue
                verdicts = (ratio_verdict(Ratio.of(columns[queen], columns[kafka]), side, limit) for queen in QUEENS)
                yield [row, HEADINGS[name], f"{side} {limit} × {kafka}", *verdicts]
    for row in (row for row in rows if row in ("idle", "idle-broker")):
        for name in ("java_percent", "kcat_percent"):
            for base, broker in ("watching_percent", "a broker in use"), ("alone_percent", "an unused broker"):
                verdicts = (idle_verdict(rows[row].get(queen, []), name, base) for queen in QUEENS)
                yield [row, HEADINGS[name], f"adds less than {IDLE_PERCENT_MAX} to {broker}", *verdicts]
        verdicts = (idle_verdict(rows[row].get(queen, []), "crowd_percent", "alone_percent", IDLE_CROWD) for queen in QUEENS)
        yield [row, HEADINGS["crowd_percent"], f"each adds less than {IDLE_PERCENT_MAX} to an unused broker", *verdicts]


def storage_goals(rows):
    """Yields the cells of each goal of the storage whose row and server were measured."""
    for goal in STORAGE_GOALS:
        servers = rows.get(goal.row, {})
        if goal.server in servers:
            ours = column(servers[goal.server], goal.figure)
            ratio = Ratio.of(ours, column(servers.get(goal.over, []), goal.figure) if goal.over else [1] * len(ours))
            # A figure by itself is not level with anything.
            text = str(ratio) if goal.over else str(ratio).replace(", level", "")
            measured = verdict(text, goal.is_reached(ratio.median)) if ratio else "not measured"
            yield [goal.server, goal.row, HEADINGS[goal.figure], str(goal), measured]


def facade_rows(rows):
    """Yields the cells that compare each facade with the listener, and those of an idle consumer."""
    for row, servers in rows.items():
        for name in FACADE_FIGURES:
            pairs = zip(FACADES, QUEENS)
            ratios = [Ratio.of(*(column(servers.get(server, []), name) for server in pair)) for pair in pairs]
            if (row, name) == ("produce-1k", "records_per_s"):
                verdicts = (ratio_verdict(ratio, "at least", FACADE_RATE_MIN) for ratio in ratios)
                yield [row, HEADINGS[name], f"at least {FACADE_RATE_MIN} × the listener", *verdicts]
            elif any(ratios):
                yield [row, HEADINGS[name], "", *(str(ratio or "not measured") for ratio in ratios)]
        for name in ("java_percent", "kcat_percent") if row in ("idle", "idle-facade") else ():
            percents = (median(column(servers.get(facade, []), name)) for facade in FACADES)
            verdicts = (
                "not measured" if percent is None else verdict(f"{percent:.3f}", percent < FACADE_IDLE_PERCENT_MAX)
                for percent in percents
            )
            yield [row, HEADINGS[name], f"below {FACADE_IDLE_PERCENT_MAX}", *verdicts]


def check_costs(rows):
    """Yields the cells that say what the checks cost, and whether the broker still needs less CPU than Kafka."""
    for row, servers in rows.items():
        for queen, baseline in zip(QUEENS, BASELINES):
            if "-16k-" not in row or queen not in servers:
                continue
            ours, older, kafka = (servers.get(name, []) for name in (queen, baseline, "kafka-fsync"))
            now, before = (Ratio.of(column(rounds, "cpu_us"), column(kafka, "cpu_us")) for rounds in (ours, older))
            is_exempt = now and before and min(now.median, before.median) >= 1
            goal = f"{now}: the baseline is not below either" if is_exempt else ratio_verdict(now, "below", 1)
            yield [row, queen, cell(ours, "check_us"), *(cell(rounds, "cpu_us") for rounds in (ours, older, kafka)), goal]


def cell(rounds, name):
    """The median of a figure. It is empty if the server has no such figure."""
    value = median(column(rounds, name))
    return "" if value is None and all(rounds) else number(value)


def ratio_verdict(ratio, side, limit):
    if ratio is None:
        return "not measured"
    return verdict(ratio, ratio.median < limit if side == "below" else ratio.median >= limit)


def idle_verdict(rounds, name, base, consumers=1):
    added = median((figures[name] - figures[base]) / consumers for figures in rounds)
    return "not measured" if added is None else verdict(f"{added:.3f}", added < IDLE_PERCENT_MAX)


def verdict(value, is_reached):
    return f"{value}: {'reached' if is_reached else '**not reached**'}"


def column(rounds, name):
    return [figures.get(name) for figures in rounds]


def number(value):
    if value is None:
        return "failed"
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def table(headings, rows):
    return [f"| {' | '.join(cells)} |" for cells in (headings, ["---"] * len(headings), *rows)]
