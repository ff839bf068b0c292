-- Which offsets readers of committed records get behind a segment. NULL where Kafka's transactions make no difference.
ALTER TABLE queen.segment ADD COLUMN stable int8, ADD COLUMN data_end int8, ADD COLUMN aborted_end int8;

-- The aborted transactions of a partition, each from its first record to its marker.
CREATE TABLE queen.aborted_range (
    partition_id uuid NOT NULL,
    last_offset int8 NOT NULL,
    first_offset int8 NOT NULL,
    producer_id int8 NOT NULL,
    stable int8 NOT NULL,
    PRIMARY KEY (partition_id, last_offset)
);

-- Kafka's transactional ids. `replaced` is the version before this one, and due_us is NULL unless a transaction is
-- unfinished. `partitions` and group_names are JSON.
CREATE TABLE queen.kafka_transaction (
    tenant uuid NOT NULL,
    name bytea NOT NULL,
    replaced int8,
    due_us int8,
    version int8 NOT NULL,
    producer_id int8 NOT NULL,
    epoch int4 NOT NULL,
    previous_id int8,
    previous_epoch int4,
    has_timed_out boolean NOT NULL,
    marker_id int8 NOT NULL,
    marker_epoch int4 NOT NULL,
    serial int8 NOT NULL,
    state text NOT NULL,
    timeout_ms int8 NOT NULL,
    started_us int8 NOT NULL,
    written_us int8 NOT NULL,
    partitions text NOT NULL,
    group_names text NOT NULL,
    PRIMARY KEY (tenant, name)
) WITH (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_cost_delay = 0);
CREATE INDEX kafka_transaction_due ON queen.kafka_transaction (due_us) WHERE due_us IS NOT NULL;
CREATE INDEX kafka_transaction_idle ON queen.kafka_transaction (written_us) WHERE due_us IS NULL;

-- Offsets that wait for the end of a transaction. One that was staged later has a higher number.
CREATE TABLE queen.kafka_staged_offset (
    tenant uuid NOT NULL,
    group_name text COLLATE "C" NOT NULL,
    queue_id uuid NOT NULL,
    partition_index int8 NOT NULL,
    transactional_id bytea NOT NULL,
    serial int8 NOT NULL,
    number int8 GENERATED ALWAYS AS IDENTITY,
    partition_id uuid,
    next int8 NOT NULL,
    leader_epoch int4 NOT NULL,
    metadata bytea NOT NULL,
    PRIMARY KEY (tenant, group_name, queue_id, partition_index, transactional_id)
) WITH (autovacuum_vacuum_cost_delay = 0);
CREATE INDEX kafka_staged_offset_of_transaction ON queen.kafka_staged_offset (tenant, transactional_id);
