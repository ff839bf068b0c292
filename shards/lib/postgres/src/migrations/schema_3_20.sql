-- How often a segment's body was replaced; NULL is never.
ALTER TABLE queen.segment ADD COLUMN body_revision int8;
-- What the last compaction has left in a partition, as JSON. `compactor` is the random number of the run that has claimed
-- the partition. Another may take over after claimed_until_us.
ALTER TABLE queen.partition ADD COLUMN compaction text, ADD COLUMN compactor int8, ADD COLUMN claimed_until_us int8;
