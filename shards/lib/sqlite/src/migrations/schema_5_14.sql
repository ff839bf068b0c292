-- Which offsets readers of committed records get behind a segment. There is no row where Kafka's transactions make no
-- difference. These are not columns of `segment`, because SQLite checks every row of a strict table that gets a new one.
CREATE TABLE segment_visibility (
    partition_id BLOB NOT NULL,
    base INTEGER NOT NULL,
    stable INTEGER NOT NULL,
    data_end INTEGER NOT NULL,
    aborted_end INTEGER NOT NULL,
    PRIMARY KEY (partition_id, base)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER segment_deleted AFTER DELETE ON segment BEGIN
    DELETE FROM segment_visibility WHERE partition_id = old.partition_id AND base = old.base;
END;

-- The last stable offset behind each segment, and the offset up to which messages are counted.
CREATE VIEW segment_end AS SELECT s.partition_id, s.base, s.next, s.stamp_us,
    coalesce((SELECT stable FROM segment_visibility WHERE partition_id = s.partition_id AND base = s.base), s.next)
        AS stable,
    coalesce((SELECT min(stable, data_end) FROM segment_visibility WHERE partition_id = s.partition_id AND base = s.base),
        s.next) AS readable_end
    FROM segment s;

-- The aborted transactions of a partition, each from its first record to its marker.
CREATE TABLE aborted_range (
    partition_id BLOB NOT NULL,
    last_offset INTEGER NOT NULL,
    first_offset INTEGER NOT NULL,
    producer_id INTEGER NOT NULL,
    stable INTEGER NOT NULL,
    PRIMARY KEY (partition_id, last_offset)
) STRICT, WITHOUT ROWID;

-- Kafka's transactional ids. due_us is NULL unless a transaction is unfinished. `partitions` and group_names are JSON.
CREATE TABLE kafka_transaction (
    tenant BLOB NOT NULL,
    name TEXT NOT NULL,
    due_us INTEGER,
    version INTEGER NOT NULL,
    producer_id INTEGER NOT NULL,
    epoch INTEGER NOT NULL,
    previous_id INTEGER,
    previous_epoch INTEGER,
    has_timed_out INTEGER NOT NULL,
    marker_id INTEGER NOT NULL,
    marker_epoch INTEGER NOT NULL,
    serial INTEGER NOT NULL,
    state TEXT NOT NULL,
    timeout_ms INTEGER NOT NULL,
    started_us INTEGER NOT NULL,
    written_us INTEGER NOT NULL,
    partitions TEXT NOT NULL,
    group_names TEXT NOT NULL,
    PRIMARY KEY (tenant, name)
) STRICT;
-- One index for unfinished transactions and for idle ids, so that a write changes fewer pages.
CREATE INDEX kafka_transaction_due ON kafka_transaction (due_us, written_us);

-- Offsets that wait for the end of a transaction. One that was staged later has a higher number.
CREATE TABLE kafka_staged_offset (
    number INTEGER PRIMARY KEY,
    tenant BLOB NOT NULL,
    group_name TEXT NOT NULL,
    queue_id BLOB NOT NULL,
    partition_index INTEGER NOT NULL,
    transactional_id TEXT NOT NULL,
    serial INTEGER NOT NULL,
    partition_id BLOB,
    next INTEGER NOT NULL,
    leader_epoch INTEGER NOT NULL,
    metadata TEXT NOT NULL,
    UNIQUE (tenant, group_name, queue_id, partition_index, transactional_id)
) STRICT;
CREATE INDEX kafka_staged_offset_of_transaction ON kafka_staged_offset (transactional_id, tenant);
