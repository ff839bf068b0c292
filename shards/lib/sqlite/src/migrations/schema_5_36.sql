-- When an operator paused the group. A row with the same created_us exists for the pause alone.
ALTER TABLE queue_group ADD COLUMN paused_us INTEGER;

-- What has changed since the spans were written. It only counts with them.
ALTER TABLE cursor ADD COLUMN span_changes BLOB;

-- A shelf has the messages of a cursor that wait for their retry. It only counts while the cursor's spans name it.
CREATE TABLE shelf (
    id INTEGER PRIMARY KEY,
    partition_id BLOB NOT NULL,
    group_name TEXT NOT NULL,
    -- When pruning last found nothing to remove from it.
    checked_us INTEGER NOT NULL DEFAULT 0
) STRICT;
CREATE INDEX shelf_checked ON shelf (checked_us);
CREATE TABLE shelved (
    shelf INTEGER NOT NULL,
    at_offset INTEGER NOT NULL,
    due_us INTEGER NOT NULL,
    failures INTEGER NOT NULL,
    expiries INTEGER NOT NULL,
    PRIMARY KEY (shelf, at_offset)
) STRICT, WITHOUT ROWID;
CREATE INDEX shelved_due ON shelved (shelf, due_us);
