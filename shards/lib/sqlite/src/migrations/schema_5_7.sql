-- What a Kafka client has committed beside an offset, and the partitions without a row where it has committed 0.
ALTER TABLE cursor ADD COLUMN note BLOB;
ALTER TABLE queue_group ADD COLUMN kafka_ranges TEXT;
-- Whether a Kafka commit has made the registration. Then nobody has chosen its start position.
ALTER TABLE queue_group ADD COLUMN by_kafka INTEGER NOT NULL DEFAULT 0;

-- What the coordinator of a Kafka group has last said of it.
CREATE TABLE kafka_group (
    tenant BLOB NOT NULL,
    name TEXT NOT NULL,
    state TEXT NOT NULL,
    members INTEGER NOT NULL,
    generation INTEGER NOT NULL,
    protocol_type TEXT NOT NULL,
    written_us INTEGER NOT NULL,
    PRIMARY KEY (tenant, name)
) STRICT, WITHOUT ROWID;
