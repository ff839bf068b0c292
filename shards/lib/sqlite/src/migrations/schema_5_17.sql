-- One row: whether a broker has the file open, and when one last found that the one before had not stopped cleanly.
-- Partitions up to the number last_partition may have lost cached commits then.
CREATE TABLE restart (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    is_running INTEGER NOT NULL,
    at_us INTEGER NOT NULL,
    last_partition INTEGER NOT NULL
) STRICT;
INSERT INTO restart (one, is_running, at_us, last_partition) VALUES (1, 0, 0, 0);
