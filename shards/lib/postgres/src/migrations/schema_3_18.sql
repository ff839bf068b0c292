-- Pending timers. Their queues need not exist. A name has one row: a new schedule adds a row and deletes the one before.
-- `target` is a hash of the partition's names, and `bytes` the size of the message in plain.
CREATE TABLE queen.timer (
    number int8 GENERATED ALWAYS AS IDENTITY,
    target int8 NOT NULL,
    due_us int8 NOT NULL,
    broker int8 NOT NULL,
    written_us int8 NOT NULL,
    deliver_us int8 NOT NULL,
    created_us int8 NOT NULL,
    attempts int8 NOT NULL,
    bytes int8 NOT NULL,
    tenant uuid NOT NULL,
    queue text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    partition_name text COLLATE "C" NOT NULL,
    last_error bytea,
    sub bytea,
    transaction_id bytea NOT NULL,
    payload bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_cost_delay = 0);
CREATE UNIQUE INDEX timer_name ON queen.timer (tenant, queue, key, number DESC);
CREATE INDEX timer_due ON queen.timer (due_us, number);
CREATE INDEX timer_target ON queen.timer (target, due_us, number) WHERE attempts = 0;

-- What a tenant's timers amount to is the sum of its rows. The name of a timer's queue selects the counter.
CREATE TABLE queen.timer_count (
    tenant uuid NOT NULL,
    counter int8 NOT NULL,
    pending int8 NOT NULL,
    bytes int8 NOT NULL,
    PRIMARY KEY (tenant, counter)
) WITH (fillfactor = 50);
