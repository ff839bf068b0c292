-- The dead letters of all partitions by time, for their list. The condition holds for all of them. It keeps the statements
-- that look at one partition, also those of older brokers, from choosing this index.
CREATE INDEX dead_letter_newest ON queen.dead_letter (failed_us, id) WHERE failed_us >= 0;
