-- Queues are listed by age.
CREATE INDEX queue_by_age ON queue (tenant, created_us, id);

-- What consumers report about messages. `hash` is that of the transaction id.
CREATE TABLE trace (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    id BLOB NOT NULL,
    tenant BLOB NOT NULL,
    partition_id BLOB NOT NULL,
    hash INTEGER NOT NULL,
    transaction_id TEXT NOT NULL,
    group_name TEXT,
    event TEXT NOT NULL,
    data BLOB NOT NULL,
    created_us INTEGER NOT NULL
) STRICT;
CREATE INDEX trace_of_tenant ON trace (tenant, number);
CREATE INDEX trace_of_message ON trace (partition_id, hash);

CREATE TABLE trace_name (
    tenant BLOB NOT NULL,
    name TEXT NOT NULL,
    number INTEGER NOT NULL,
    PRIMARY KEY (tenant, name, number)
) STRICT, WITHOUT ROWID;
CREATE INDEX trace_name_of_trace ON trace_name (number);
