-- The size of a log, as far as retention has measured it: its segments up to measured_next have measured_bytes. That holds
-- where measured_start is log_start: otherwise an older broker has moved the start since.
ALTER TABLE partition ADD COLUMN measured_start INTEGER;
ALTER TABLE partition ADD COLUMN measured_next INTEGER;
ALTER TABLE partition ADD COLUMN measured_bytes INTEGER;

CREATE INDEX partition_to_remove ON partition (number) WHERE log_start > removed_start;
