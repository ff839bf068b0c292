-- The members of a Kafka group with their assignments, for its next coordinator. The snapshot counts while
-- `snapshot_us` equals `written_us`: an older broker that coordinates the group only writes the latter.
ALTER TABLE queen.kafka_group ADD COLUMN snapshot bytea, ADD COLUMN snapshot_us int8;
-- The cluster or the single broker that has last taken the group over.
ALTER TABLE queen.kafka_group ADD COLUMN taken_by text;
