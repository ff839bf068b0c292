-- What a Kafka client has committed beside an offset, and the partitions without a row where it has committed 0.
ALTER TABLE queen.cursor ADD COLUMN note bytea;
ALTER TABLE queen.queue_group ADD COLUMN kafka_ranges text;
-- Whether a Kafka commit has made the registration. Then nobody has chosen its start position.
ALTER TABLE queen.queue_group ADD COLUMN by_kafka boolean NOT NULL DEFAULT false;

-- What the coordinator of a Kafka group has last said of it. A write with a lower fence is refused.
CREATE TABLE queen.kafka_group (
    tenant uuid NOT NULL,
    name text COLLATE "C" NOT NULL,
    fence int8 NOT NULL,
    state text NOT NULL,
    members int4 NOT NULL,
    generation int4 NOT NULL,
    protocol_type text NOT NULL,
    written_us int8 NOT NULL,
    PRIMARY KEY (tenant, name)
) WITH (fillfactor = 50, autovacuum_vacuum_cost_delay = 0);

-- The brokers that have a Kafka node id. The rows belong to the cluster, not to a tenant.
CREATE TABLE queen.kafka_node (
    cluster text COLLATE "C" NOT NULL,
    id int4 NOT NULL,
    host text NOT NULL,
    port int4 NOT NULL,
    incarnation int8 NOT NULL,
    fence int8 NOT NULL,
    lease_us int8 NOT NULL,
    written_us int8 NOT NULL,
    PRIMARY KEY (cluster, id)
) WITH (fillfactor = 20, autovacuum_vacuum_cost_delay = 0);
