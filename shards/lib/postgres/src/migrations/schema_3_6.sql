-- `tail` has the state of Kafka's idempotent producers, and time_max_ms the latest timestamp in a segment of Kafka's
-- batches. `bytes` is the size of the body, which need not lie in `data`; NULL means the length of `data`.
ALTER TABLE queen.segment ADD COLUMN tail bytea NOT NULL DEFAULT '', ADD COLUMN time_max_ms int8, ADD COLUMN bytes int4;
