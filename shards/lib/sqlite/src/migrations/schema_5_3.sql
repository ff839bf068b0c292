-- Dead letters are listed by time, put back in the order of their messages, and found by transaction id.
CREATE INDEX dead_letter_failed ON dead_letter (partition_id, failed_us, id);
CREATE INDEX dead_letter_at ON dead_letter (partition_id, at_offset, id);
CREATE INDEX dead_letter_transaction ON dead_letter (partition_id, transaction_id);
