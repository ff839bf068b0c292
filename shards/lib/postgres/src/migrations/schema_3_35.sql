-- What has changed in a share group since `kafka_group.snapshot` was written. It needs the store feature job-control.
CREATE TABLE queen.kafka_snapshot_change (
    tenant uuid NOT NULL,
    name text COLLATE "C" NOT NULL,
    number int8 NOT NULL,
    data bytea NOT NULL,
    PRIMARY KEY (tenant, name, number)
);
