-- With leases per message, the number of a cursor's unfinished messages and their spans. The number comes first, so that
-- SQLite reads it without the spans' overflow pages.
ALTER TABLE cursor ADD COLUMN unfinished INTEGER;
ALTER TABLE cursor ADD COLUMN spans BLOB;

-- The spans of those cursors whose own column is empty.
CREATE TABLE large_spans (
    partition_id BLOB NOT NULL,
    group_name TEXT NOT NULL,
    spans BLOB NOT NULL,
    UNIQUE (partition_id, group_name)
) STRICT;
