-- Pending timers. Their queues need not exist. `target` is a hash of the partition's names, and `bytes` the size of the
-- message in plain. The payload comes last, so that the other columns are read without it.
CREATE TABLE timer (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    tenant BLOB NOT NULL,
    queue TEXT NOT NULL,
    key TEXT NOT NULL,
    partition_name TEXT NOT NULL,
    target INTEGER NOT NULL,
    due_us INTEGER NOT NULL,
    broker INTEGER NOT NULL,
    written_us INTEGER NOT NULL,
    deliver_us INTEGER NOT NULL,
    created_us INTEGER NOT NULL,
    attempts INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    last_error TEXT,
    sub TEXT,
    transaction_id TEXT NOT NULL,
    payload BLOB NOT NULL
) STRICT;
CREATE UNIQUE INDEX timer_name ON timer (tenant, queue, key);
CREATE INDEX timer_due ON timer (due_us);
CREATE INDEX timer_target ON timer (target, due_us) WHERE attempts = 0;

-- What a tenant's timers amount to is the sum of its rows. The name of a timer's queue selects the counter.
CREATE TABLE timer_count (
    tenant BLOB NOT NULL,
    counter INTEGER NOT NULL,
    pending INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    PRIMARY KEY (tenant, counter)
) STRICT, WITHOUT ROWID;
