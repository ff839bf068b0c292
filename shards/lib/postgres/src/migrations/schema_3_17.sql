-- At most one row: when a broker last found that the server had restarted or was replaced. Partitions up to the number
-- last_partition may have lost cached commits then.
CREATE TABLE queen.restart (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    at_us int8 NOT NULL,
    last_partition int8 NOT NULL
);

-- The run of the server that brokers know of, and when it was noted. The table is empty after each crash recovery, and on a
-- promoted standby.
CREATE UNLOGGED TABLE queen.server_run (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    started_us int8 NOT NULL,
    noted_us int8 NOT NULL,
    -- This table's own id. A dump that is restored has the row, in a table with another id.
    relation int8 NOT NULL
);
INSERT INTO queen.server_run (started_us, noted_us, relation)
VALUES (extract(epoch FROM pg_postmaster_start_time()) * 1000000, extract(epoch FROM clock_timestamp()) * 1000000,
    'queen.server_run'::regclass::oid::int8);
