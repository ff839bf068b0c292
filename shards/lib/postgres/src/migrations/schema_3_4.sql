-- Queues are listed by age.
CREATE INDEX queue_by_age ON queen.queue (tenant, created_us, id);

-- When an operator last changed a consumer group on a queue. The brokers read its cursors again then.
CREATE TABLE queen.group_change (
    queue_id uuid NOT NULL,
    group_name text COLLATE "C" NOT NULL,
    changed_us int8 NOT NULL,
    PRIMARY KEY (queue_id, group_name)
);
CREATE INDEX group_change_time ON queen.group_change (changed_us);

-- What consumers report about messages. `hash` is that of the transaction id.
CREATE TABLE queen.trace (
    id uuid PRIMARY KEY,
    number int8 GENERATED ALWAYS AS IDENTITY,
    tenant uuid NOT NULL,
    partition_id uuid NOT NULL,
    hash int8 NOT NULL,
    transaction_id bytea NOT NULL,
    group_name text COLLATE "C",
    event text NOT NULL,
    data bytea NOT NULL,
    created_us int8 NOT NULL
);
CREATE UNIQUE INDEX trace_number ON queen.trace (number);
CREATE INDEX trace_of_tenant ON queen.trace (tenant, number);
CREATE INDEX trace_of_message ON queen.trace (partition_id, hash);

CREATE TABLE queen.trace_name (
    tenant uuid NOT NULL,
    name text COLLATE "C" NOT NULL,
    number int8 NOT NULL,
    PRIMARY KEY (tenant, name, number)
);
CREATE INDEX trace_name_of_trace ON queen.trace_name (number);
