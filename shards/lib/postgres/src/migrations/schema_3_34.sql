-- When an operator paused the group. A row with the same created_us exists for the pause alone.
ALTER TABLE queen.queue_group ADD COLUMN paused_us int8;

-- What has changed since `spans` was written. That is stored apart, and so is not logged again. It only counts with `spans`.
ALTER TABLE queen.cursor ADD COLUMN span_changes bytea;
ALTER TABLE queen.cursor ALTER COLUMN span_changes SET STORAGE MAIN;

-- A shelf has the messages of a cursor that wait for their retry. It only counts while the cursor's spans name it.
CREATE TABLE queen.shelf (
    id int8 PRIMARY KEY,
    partition_id uuid NOT NULL,
    group_name text COLLATE "C" NOT NULL,
    -- When pruning last found nothing to remove from it.
    checked_us int8 NOT NULL DEFAULT 0
);
CREATE INDEX shelf_checked ON queen.shelf (checked_us);
CREATE TABLE queen.shelved (
    shelf int8 NOT NULL,
    at_offset int8 NOT NULL,
    due_us int8 NOT NULL,
    failures int8 NOT NULL,
    expiries int8 NOT NULL,
    PRIMARY KEY (shelf, at_offset)
) WITH (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_cost_delay = 0);
CREATE INDEX shelved_due ON queen.shelved (shelf, due_us, at_offset);
