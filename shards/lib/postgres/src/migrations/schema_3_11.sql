-- The size of a log, as far as retention has measured it: its segments up to measured_next have measured_bytes. That holds
-- where measured_start is log_start: otherwise an older broker has moved the start since.
ALTER TABLE queen.partition ADD COLUMN measured_start int8, ADD COLUMN measured_next int8, ADD COLUMN measured_bytes int8;

-- The large segments below emptied_start have lost their data already, while their rows wait to be removed.
ALTER TABLE queen.partition ADD COLUMN emptied_start int8 NOT NULL DEFAULT 0;
CREATE INDEX partition_to_empty ON queen.partition (emptied_start) WHERE log_start > emptied_start;
CREATE INDEX partition_to_remove ON queen.partition (removable_us) WHERE log_start > removed_start;
