-- Whether a timer brings back a message that its transaction has acked. An older broker leaves it null.
ALTER TABLE timer ADD COLUMN follows_ack INTEGER;
