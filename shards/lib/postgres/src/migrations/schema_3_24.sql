-- Whether a timer brings back a message that its transaction has acked. Older brokers leave it null.
ALTER TABLE queen.timer ADD COLUMN follows_ack boolean;
