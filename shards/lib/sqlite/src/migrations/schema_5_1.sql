-- Additions that older brokers do not notice are counted here; `user_version` stays.
CREATE TABLE state (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    additions INTEGER NOT NULL
) STRICT;
INSERT INTO state (one, additions) VALUES (1, 0);

-- `retries` counts the failures of the message at failed_at, `failures` those of all since `next` last moved.
-- lease_length_us is how long the lease was given for. They hold where as_of_version is `version`: otherwise an older
-- broker has written the row since.
ALTER TABLE cursor ADD COLUMN failed_at INTEGER;
ALTER TABLE cursor ADD COLUMN failures INTEGER;
ALTER TABLE cursor ADD COLUMN lease_length_us INTEGER;
ALTER TABLE cursor ADD COLUMN as_of_version INTEGER;
