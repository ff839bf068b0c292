-- Additions that older brokers do not notice are counted here; `version` stays.
ALTER TABLE queen.state ADD COLUMN additions int4 NOT NULL DEFAULT 0;

-- `retries` counts the failures of the message at failed_at, `failures` those of all since `next` last moved.
-- lease_length_us is how long the lease was given for. They hold where as_of_version is `version`: otherwise an older
-- broker has written the row since.
ALTER TABLE queen.cursor ADD COLUMN failed_at int8, ADD COLUMN failures int8, ADD COLUMN lease_length_us int8,
    ADD COLUMN as_of_version int8;
