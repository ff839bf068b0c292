-- `tail` has the state of Kafka's idempotent producers, and time_max_ms the latest timestamp in a segment of Kafka's
-- batches. `bytes` is the size of a body that does not lie in `data`; NULL means the length of `data`.
ALTER TABLE segment ADD COLUMN tail BLOB NOT NULL DEFAULT x'';
ALTER TABLE segment ADD COLUMN time_max_ms INTEGER;
ALTER TABLE segment ADD COLUMN bytes INTEGER;

-- To reach a value behind `data`, SQLite reads all of `data`. A search by time finds the times here instead.
CREATE INDEX segment_time ON segment (partition_id, base, time_max_ms) WHERE time_max_ms IS NOT NULL;
