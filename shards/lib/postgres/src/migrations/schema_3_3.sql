-- Dead letters are listed by time, put back in the order of their messages, and found by transaction id. An index cannot
-- hold long ids, so it has their first 100 bytes.
CREATE INDEX dead_letter_failed ON queen.dead_letter (partition_id, failed_us, id);
CREATE INDEX dead_letter_at ON queen.dead_letter (partition_id, at_offset, id);
CREATE INDEX dead_letter_transaction ON queen.dead_letter (partition_id, substr(transaction_id, 1, 100));
