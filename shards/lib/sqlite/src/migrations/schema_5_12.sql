-- The members of a Kafka group with their assignments, for its next coordinator. They are kept apart from the group's
-- row, which each commit writes whole.
CREATE TABLE kafka_snapshot (
    tenant BLOB NOT NULL,
    name TEXT NOT NULL,
    data BLOB NOT NULL,
    PRIMARY KEY (tenant, name)
) STRICT;

-- A snapshot counts while this equals `written_us`: an older broker that coordinates the group only writes the latter.
ALTER TABLE kafka_group ADD COLUMN snapshot_us INTEGER;

-- Older brokers delete groups too.
CREATE TRIGGER kafka_group_deleted AFTER DELETE ON kafka_group BEGIN
    DELETE FROM kafka_snapshot WHERE tenant = old.tenant AND name = old.name;
END;
