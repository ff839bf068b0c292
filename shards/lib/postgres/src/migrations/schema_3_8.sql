-- How often the leases on a cursor's messages have expired, by offset. Older brokers leave it as it is.
ALTER TABLE queen.cursor ADD COLUMN expiries bytea;

-- When a partition was created, or the start of its log last moved. Other brokers find both by it.
ALTER TABLE queen.partition ADD COLUMN changed_us int8;
ALTER TABLE queen.partition ALTER COLUMN changed_us SET DEFAULT (extract(epoch FROM clock_timestamp()) * 1000000)::int8;
CREATE INDEX partition_changed ON queen.partition (changed_us) WHERE changed_us IS NOT NULL;
