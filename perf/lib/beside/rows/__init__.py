"""The table of neighbours. Each module ends with its rows."""

from . import backoff, cluster, connections, durable, ephemeral, jobs, kafka, rembus, users

# One for each main cause of delay.
MAIN = (
    "batches", "pipeline", "documents", "wide-push", "large-pops", "transaction", "kafka-produce", "kafka-cold", "tls",
    "queue-list", "rembus-fan-out", "new-group", "delete-queue", "delete-topic", "retention", "compaction", "backup",
)

PARTS = ephemeral, connections, durable, kafka, rembus, jobs, backoff, cluster, users
GROUPS = {part.__name__.rpartition(".")[2]: part.ROWS for part in PARTS}
ROWS = [row for rows in GROUPS.values() for row in rows]
GROUPS["main"] = [row for row in ROWS if row.name in MAIN]
