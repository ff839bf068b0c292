-- The queries of streams. `bytes`, here and below, is what a row counts toward its tenant's limit.
CREATE TABLE stream_query (
    id BLOB PRIMARY KEY CHECK (length(id) = 16),
    tenant BLOB NOT NULL,
    name TEXT NOT NULL,
    source_queue TEXT NOT NULL,
    config_hash TEXT NOT NULL,
    bytes INTEGER NOT NULL,
    UNIQUE (tenant, name)
) STRICT;

-- Their state. `value` is JSON or its sealed form. It comes last, so that the other columns are read without it.
CREATE TABLE stream_state (
    partition_id BLOB NOT NULL,
    query_id BLOB NOT NULL,
    key BLOB NOT NULL,
    window_end INTEGER,
    updated_us INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (partition_id, query_id, key)
) STRICT;
CREATE INDEX stream_state_of_query ON stream_state (query_id, partition_id);
